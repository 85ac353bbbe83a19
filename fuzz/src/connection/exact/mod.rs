//! Sessions in which a plain model knows whose outcome is whose.
//!
//! The model plays both the user and the broker, on two channels. Each step notes the events that
//! it must cause, and the client has to report those and no others. The broker reads the client's
//! frames as RabbitMQ would, and compares their effect with what the user has asked for.

mod channel;
mod closing;
mod confirms;
mod consumers;
mod link;
mod publishes;
mod seen;
mod settlements;
mod steps;

use std::time::Duration;

use self::channel::Channel;
use self::link::Link;
use self::steps::{Action, Setup, Step};

/// An input that begins with this text is for the model.
pub(super) const PREFIX: &[u8] = b"<model>";

/// After the prefix, an input has the bytes of a [`Setup`], and three bytes for each step.
pub(super) fn session(data: &[u8]) {
    let Some((&setup, steps)) = data.split_first_chunk() else {
        return;
    };
    let setup = Setup::new(setup);
    let mut model = Model::new(setup);
    for step in setup.steps(steps) {
        model.take(step);
    }
    model.end_connection();
}

struct Model {
    link: Link,
    /// The channels 1 and 2. One that ends is opened again at once.
    channels: [Channel; 2],
}

impl Model {
    fn new(setup: Setup) -> Self {
        let mut link = Link::connect(setup);
        let channels: [Channel; 2] = setup.modes.map(|mode| Channel::open(&mut link, mode));
        Model { link, channels }
    }

    fn take(&mut self, step: Step) {
        self.link.show(&step);
        if step.writes_first() {
            self.write();
        }
        let (link, channel) = (&mut self.link, &mut self.channels[step.channel]);
        let Step { which, flags, .. } = step;
        match step.action {
            Action::Publish => channel.publish(link, which, flags),
            Action::Confirm => channel.confirm(link, which, flags),
            Action::Return => channel.give_back(link, which, flags),
            Action::Forget => channel.confirms.forget(link, which),
            Action::TakeOutcome => link.take_outcome(which, flags),
            Action::Consume => channel.consume(link, flags),
            Action::Cancel => channel.cancel(link, which, flags),
            Action::Get => channel.get(link, flags),
            Action::Deliver => channel.deliver(link, which, flags),
            Action::Settle => channel.settle(link, which, flags),
            Action::Drop => channel.drop_delivery(link, which, flags),
            Action::Recover => channel.recover(link),
            Action::Commit => channel.end_transaction(link, true),
            Action::Rollback => channel.end_transaction(link, false),
            Action::Declare => channel.declare(link),
            Action::Answer => channel.answer(link, flags),
            Action::Write => self.write(),
            Action::Pass(time) => self.pass(time),
            Action::Close => self.close_channel(step.channel, which),
        }
        self.compare();
    }

    /// The client writes all that it has, and the broker reads it.
    fn write(&mut self) {
        for channel in &mut self.channels {
            channel.start_round_trip();
        }
        for written in self.link.write() {
            let index: usize = usize::from(written.channel) - 1;
            self.channels[index].read(written);
        }
        for channel in &self.channels {
            channel.check_nothing_is_withheld();
        }
    }

    fn pass(&mut self, time: Duration) {
        self.link.pass(time);
        for channel in &mut self.channels {
            channel.confirms.expire(&mut self.link);
        }
    }

    fn compare(&mut self) {
        self.link.compare();
        for channel in &self.channels {
            channel.compare_status(&self.link);
        }
    }
}
