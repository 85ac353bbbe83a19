//! Makes the same calls to `Outgoing` and to its model.

use std::sync::{Arc, LazyLock};

use amqp_codec::link::{Backlog, Outgoing};
use bytes::Bytes;

use super::model::{Contents, FRAME_MIN, FULL_BATCH, LARGE_BODY, Model, NUMBERS};
use super::transport::Transport;
use crate::link::choices::Choices;

const MAX_STEPS: usize = 64;
/// A batch that has grown beyond this size gives memory back when it is used again.
const LARGE_BATCH: usize = 1 << 20;
/// The bytes that one input may add. Few inputs get the larger budget, which takes time.
const BUDGETS: [usize; 2] = [100_000, LARGE_BATCH + FULL_BATCH];

/// The source of all bodies, and of the caller's frames, which `Outgoing` does not read. Bytes that
/// are lost, repeated or out of order show, because the period is a large prime.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let period = (0..65_521_u32).map(|index| (index.wrapping_pow(3) >> 11) as u8);
    period.collect::<Vec<u8>>().repeat(BUDGETS[1] / 65_521 + 1)
});

struct Run<'a> {
    choices: Choices<'a>,
    outgoing: Outgoing,
    backlogs: [Backlog; NUMBERS.len()],
    model: Model,
    transport: Transport,
    /// The bytes that may still be added.
    unused: &'static [u8],
    /// Each body that is alive holds a clone.
    bodies: Arc<()>,
}

/// The owner of a body, whose end the run can see.
struct Body {
    bytes: &'static [u8],
    _alive: Arc<()>,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        self.bytes
    }
}

pub fn run(choices: Choices<'_>) {
    let mut run = Run::new(choices);
    for _ in 0..MAX_STEPS {
        run.compare();
        if run.choices.is_empty() {
            break;
        }
        run.step();
    }
    run.finish();
}

impl<'a> Run<'a> {
    fn new(mut choices: Choices<'a>) -> Self {
        let limits: [usize; 6] = [10_000, 0, 100, 50_000, FULL_BATCH, usize::MAX];
        let model = Model {
            limit: choices.near(&limits),
            reply_limit: choices.near(&limits),
            frame_max: FRAME_MIN,
            ..Model::default()
        };
        Run {
            unused: &NOISE[..BUDGETS[usize::from(choices.one_in(8))]],
            choices,
            outgoing: Outgoing::new(model.limit, model.reply_limit),
            backlogs: Default::default(),
            model,
            transport: Transport::default(),
            bodies: Arc::default(),
        }
    }

    fn step(&mut self) {
        let channel: usize = self.choices.below(NUMBERS.len());
        match self.choices.below(16) {
            0..4 => self.content(channel),
            4 | 5 => self.frames(channel),
            6 => self.write(),
            7 => self.set_frame_max(),
            8 | 9 => self.transport.take(&mut self.choices),
            10 => self.outgoing.bodies_to_drop().clear(),
            _ => {
                // These calls may run under a lock, so they must not drop the owner of a body.
                let alive: usize = Arc::strong_count(&self.bodies);
                self.move_output(channel);
                assert_eq!(Arc::strong_count(&self.bodies), alive, "a body was dropped");
            }
        }
    }

    fn move_output(&mut self, channel: usize) {
        let (number, backlog) = (NUMBERS[channel], &mut self.backlogs[channel]);
        match self.choices.below(16) {
            0..3 => _ = self.turn(true),
            3..6 => _ = self.turn(false),
            6..8 => self.hand_out(),
            8..10 => self.next_batch(),
            10..12 => {
                self.outgoing.finish_body(number, backlog);
                self.model.finish_body(channel);
            }
            12..14 => {
                self.outgoing.drop_backlog(number, backlog);
                self.model.drop_backlog(channel);
            }
            14 => {
                self.outgoing.discard();
                self.model.batch = Contents::default();
            }
            _ => {
                self.outgoing.seal();
                self.model.sealed = true;
            }
        }
    }

    /// The next bytes to add: a few, or about as many as one of `lengths`.
    fn bytes(&mut self, lengths: &[usize]) -> &'static [u8] {
        let len: usize = match self.choices.any() {
            true => self.choices.near(lengths),
            false => self.choices.below(256),
        };
        self.unused.split_off(..len).unwrap_or_default()
    }

    /// Frames, often as many as bring one of the counts to its limit.
    fn encoded_frames(&mut self) -> &'static [u8] {
        let (model, batch): (&Model, usize) = (&self.model, self.model.batch.bytes.len());
        self.bytes(&[
            model.limit.saturating_sub(batch),
            model.limit.saturating_sub(model.waiting()),
            model.reply_limit.saturating_sub(model.replies()),
            FULL_BATCH.saturating_sub(batch),
        ])
    }

    fn content(&mut self, channel: usize) {
        let head: &[u8] = self.encoded_frames();
        if head.is_empty() {
            return;
        }
        let payload: usize = self.model.payload_max();
        let multiples: [usize; 5] = [0, 1, 2, 3, 9].map(|count| payload.saturating_mul(count));
        let others: [usize; 4] = [LARGE_BODY, payload + LARGE_BODY, 65_536, LARGE_BATCH];
        let bytes: &[u8] = self.bytes(&[&multiples[..], &others].concat());
        let _alive: Arc<()> = self.bodies.clone();
        let body = Bytes::from_owner(Body { bytes, _alive });
        let mark: Option<u64> = self.choices.any::<Option<u8>>().map(u64::from);

        let backlog: &mut Backlog = &mut self.backlogs[channel];
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(head);
        let offset: u64 = self
            .outgoing
            .content(NUMBERS[channel], backlog, mark, encode, &body);
        let expected: Option<u64> = self.model.content(channel, mark, head, bytes);
        assert_eq!(offset, expected.unwrap_or(u64::MAX));
        if self.choices.one_in(4) {
            self.outgoing
                .count_as_reply(backlog, head.len() + bytes.len());
            self.model.count_as_reply(channel, head.len() + bytes.len());
        }
    }

    fn frames(&mut self, channel: usize) {
        let frames: &[u8] = self.encoded_frames();
        let write = |buffer: &mut Vec<u8>| buffer.extend_from_slice(frames);
        self.outgoing.frames(&mut self.backlogs[channel], write);
        self.model.frames(channel, frames);
    }

    fn write(&mut self) {
        let frames: &[u8] = self.encoded_frames();
        let write = |buffer: &mut Vec<u8>| buffer.extend_from_slice(frames);
        let even_if_sealed: bool = self.choices.any();
        match even_if_sealed {
            true => self.outgoing.write_even_if_sealed(write),
            false => self.outgoing.write(write),
        }
        if even_if_sealed || !self.model.sealed {
            self.model.write(frames);
        }
    }

    fn set_frame_max(&mut self) {
        let frame_max: u32 = self.choices.field(&[4104, 4096, 0, 8192, 131_072]);
        self.outgoing.set_frame_max(frame_max);
        self.model.frame_max = FRAME_MIN.max(frame_max as usize);
    }

    /// Returns whether a channel had its turn.
    fn turn(&mut self, first: bool) -> bool {
        let number: Option<u16> = match first {
            true => self.outgoing.first_turn(),
            false => self.outgoing.next_turn(),
        };
        let allowed: bool = first || self.model.batch.bytes.len() < FULL_BATCH;
        let next: Option<usize> = self.model.turns.front().copied().filter(|_| allowed);
        assert_eq!(number, next.map(|channel| NUMBERS[channel]));
        let Some(channel) = next else {
            return false;
        };
        let mut begun: Option<(u64, u64)> = None;
        let on_start = |mark, offset| begun = Some((mark, offset));
        self.outgoing
            .pump(NUMBERS[channel], &mut self.backlogs[channel], on_start);
        assert_eq!(begun, self.model.pump(channel));
        true
    }

    fn hand_out(&mut self) {
        if self.transport.rest().is_empty() {
            self.transport
                .refill(&mut self.outgoing, self.model.hand_out());
        }
    }

    /// The calls for one batch, in their documented order.
    fn next_batch(&mut self) {
        self.turn(true);
        while self.turn(false) {}
        self.hand_out();
    }

    /// Everything that still waits comes out, and no body is kept.
    fn finish(mut self) {
        while self.model.waiting() > 0
            || !self.model.turns.is_empty()
            || !self.transport.rest().is_empty()
        {
            self.next_batch();
            self.transport.take(&mut self.choices);
            self.compare();
        }
        self.outgoing.bodies_to_drop().clear();
        assert_eq!(Arc::strong_count(&self.bodies), 1, "a body was kept");
    }

    fn compare(&mut self) {
        let (outgoing, model): (&mut Outgoing, &Model) = (&mut self.outgoing, &self.model);
        assert_eq!(outgoing.waiting(), model.waiting());
        assert_eq!(outgoing.handed_out(), model.handed_out);
        assert_eq!(outgoing.is_empty(), model.batch.bytes.is_empty());
        assert_eq!(outgoing.backlogs_are_empty(), model.turns.is_empty());
        let too_many: bool = !model.sealed && model.replies() > model.reply_limit;
        assert_eq!(outgoing.has_too_many_replies(), too_many);
        assert_eq!(
            outgoing.has_spent_bodies(),
            !outgoing.bodies_to_drop().is_empty()
        );
        for (channel, backlog) in self.backlogs.iter().enumerate() {
            assert_eq!(backlog.is_empty(), !model.has_backlog(channel));
            for len in [0, model.payload_max(), model.payload_max() + 1] {
                assert_eq!(
                    outgoing.has_room(backlog, len),
                    model.has_room(channel, len)
                );
            }
        }
    }
}
