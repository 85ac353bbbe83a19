//! Follows each way to end a consumer, a delivery or a queue with each verb.

use amqp_codec::{channel, connection};

use super::super::sequence::Settlement::{Ack, Nack, Reject};
use super::{Generator, Verb};

/// With so many in each sequence, the shortest default run comes to every pair of ending and verb.
/// It skips the few that do not fit their queue, such as a get from a stream.
const PAIRS: u64 = 2;

impl<'n> Generator<'n> {
    /// How a client comes by deliveries, and what ends then.
    #[rustfmt::skip]
    const ENDINGS: [(Verb<'n>, Verb<'n>); 11] = [
        (Self::consume, Self::cancel),
        (Self::consume, |generator| generator.send(channel::Close::default())),
        (Self::get, Self::close),
        (Self::read, |generator| generator.send(connection::Close::default())),
        (Self::read, Self::ack_unknown_tag),
        (Self::read, |generator| generator.settle(Ack { multiple: false })),
        (Self::read, |generator| generator.settle(Nack { multiple: true, requeue: true })),
        (Self::read, |generator| generator.settle(Reject { requeue: false })),
        (Self::read, Self::recover),
        (Self::read, Self::delete),
        (Self::read, Self::replace),
    ];

    #[rustfmt::skip]
    const SEQUELS: [Verb<'n>; 11] = [
        Self::publish_some, Self::get, Self::consume, Self::cancel, Self::settle_some, Self::recover,
        Self::close, Self::purge, Self::delete, Self::declare_again, Self::bind_queue,
    ];

    /// `turn` counts the sequences that do this.
    pub(super) fn end_and_go_on(&mut self, turn: u64) {
        let (endings, sequels) = (Self::ENDINGS.len(), Self::SEQUELS.len());
        let first = turn % (endings * sequels) as u64 * PAIRS;

        for pair in first as usize..(first + PAIRS) as usize {
            let (begin, end) = Self::ENDINGS[pair % endings];
            let sequel = Self::SEQUELS[pair / endings % sequels];
            let queue = self.dice.below(self.plans.len());
            self.turn_to(queue);
            for verb in [Self::publish_some, Self::commit, begin, end, sequel] {
                verb(self);
            }
            self.publish_one();
            self.end_transaction();
        }
    }

    fn read(&mut self) {
        self.dice.pick(&[Self::get as Verb<'n>, Self::consume])(self);
    }
}
