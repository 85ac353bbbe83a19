//! The steps that the bytes stand for. Most are valid.

use amqp_codec::{Method, channel, confirm, tx};

use super::model::Model;
use crate::bit;
use crate::model::Mode;

/// The longest bodies that fit one frame, and that the codec copies; each with one byte more.
const LARGE_SIZES: [usize; 4] = [4088, 4089, 8192, 8193];

#[derive(Clone, Copy)]
pub(super) enum Send {
    Publish,
    Settle,
    Consume,
    Cancel,
    Get,
    Qos,
    EndTransaction,
    Other,
}

#[derive(Clone, Copy)]
pub(super) enum Command {
    Answer,
    Deliver,
    Reserve,
    UseReservation,
    Confirm,
    ConfirmMany,
    /// The client publishes as many messages as `ConfirmMany` answers, and that follows at once.
    Burst,
    Return,
    Disturb,
}

/// The usual mode of the channels, and the steps to choose from.
pub(super) type Theme = (Option<Mode>, &'static [Send], &'static [Command]);

/// Among all steps at once, those that depend on each other would seldom meet.
pub(super) const THEMES: [Theme; 5] = {
    use self::Send::*;
    use Command::*;
    [
        (
            Some(Mode::Confirms),
            &[Publish; 7],
            &[Confirm, Burst, ConfirmMany, Return, Disturb],
        ),
        (
            Some(Mode::Plain),
            &[
                Consume, Consume, Qos, Qos, Settle, Settle, Settle, Cancel, Get, Other,
            ],
            &[
                Answer,
                Deliver,
                Deliver,
                Deliver,
                Deliver,
                Deliver,
                Reserve,
                UseReservation,
                Disturb,
            ],
        ),
        (
            Some(Mode::Transactions),
            &[
                Consume,
                Qos,
                Get,
                Get,
                Settle,
                Settle,
                Settle,
                Publish,
                EndTransaction,
                EndTransaction,
            ],
            &[Answer, Answer, Deliver, Deliver, Deliver],
        ),
        (
            None,
            &[Publish, Publish, Publish, Get, EndTransaction, Other],
            &[Answer, Answer, Confirm, Return, Disturb],
        ),
        (
            None,
            &[
                Publish,
                Settle,
                Consume,
                Cancel,
                Get,
                Qos,
                EndTransaction,
                Other,
                Other,
                Other,
            ],
            &[
                Answer,
                Deliver,
                Reserve,
                UseReservation,
                Confirm,
                Return,
                Disturb,
            ],
        ),
    ]
};

impl Model {
    /// The two highest bits of `flags` say that the broker answers late, or does not poll yet.
    pub(super) fn take(&mut self, (mode, sends, commands): Theme, kind: u8, which: u8, flags: u8) {
        let number: u16 = match kind {
            0..176 => 1,
            176..240 => 2,
            240.. => 3,
        };
        let index: usize = usize::from(kind) % (sends.len() + commands.len());
        let send: Option<&Send> = sends.get(index);
        if let Some(send) = send {
            self.open_if_needed(number, mode, flags);
            let method: Method<'static> = self.method(number, *send, which, flags);
            let large: Option<&usize> = LARGE_SIZES.get(usize::from(!which));
            self.send(
                number,
                method,
                large.copied().unwrap_or(usize::from(which % 4)),
            );
        } else {
            self.command(number, commands[index - sends.len()], which, flags);
            self.pass_on_room();
        }
        if flags >> 6 != 3 {
            self.run();
        }
        if flags >> 6 < 2 && send.is_some() && !self.has_ended {
            self.grant_opening(number);
            self.answer(number, 128);
            self.pass_on_room();
            self.run();
        }
    }

    /// Opens the channel in a mode, unless the client is to use a closed one.
    fn open_if_needed(&mut self, number: u16, mode: Option<Mode>, flags: u8) {
        let mut waiting = self.input.iter().chain(&self.set_aside);
        let is_in_use: bool =
            self.channels.contains_key(&number) || waiting.any(|sent| sent.number == number);
        if is_in_use || flags == 63 {
            return;
        }
        if self.closing.contains(&number) {
            self.send(number, channel::CloseOk {}, 0);
        }
        self.send(number, channel::Open::default(), 0);
        let any: Mode = [Mode::Plain, Mode::Confirms, Mode::Transactions][usize::from(flags % 3)];
        match mode.unwrap_or(any) {
            Mode::Plain => {}
            Mode::Confirms => self.send(number, confirm::Select::default(), 0),
            Mode::Transactions => self.send(number, tx::Select {}, 0),
        }
    }

    fn command(&mut self, number: u16, command: Command, which: u8, flags: u8) {
        // The newest few, which have most likely not ended.
        let pick = |count: usize| count.checked_sub(1 + usize::from(which) % count.clamp(1, 5));
        match (
            command,
            pick(self.consumers.len()),
            pick(self.publishes.len()),
        ) {
            (Command::Answer, ..) => self.answer(number, which),
            (Command::Deliver, Some(consumer), _) => self.deliver(consumer, bit(flags, 0)),
            (Command::Reserve, Some(consumer), _) => self.reserve(consumer),
            (Command::UseReservation, ..) => {
                if let Some(reservation) = pick(self.reservations.len()) {
                    self.use_reservation(reservation, bit(flags, 0));
                }
            }
            (Command::Confirm, _, Some(publish)) => self.confirm(publish, bit(flags, 0)),
            (Command::ConfirmMany, ..) => {
                for (index, publish) in (0..6).zip((0..self.publishes.len()).rev()) {
                    if bit(which, index) {
                        self.confirm(publish, bit(flags, index));
                    }
                }
            }
            (Command::Burst, ..) => {
                self.open_if_needed(number, Some(Mode::Confirms), 0);
                for _ in 0..6 {
                    let publish: Method<'static> = self.method(number, Send::Publish, 0, 0);
                    self.send(number, publish, 0);
                }
                self.run();
                if !self.has_ended {
                    self.command(number, Command::ConfirmMany, which, flags);
                }
            }
            (Command::Return, _, Some(publish)) => self.give_back(publish),
            (Command::Disturb, consumer, publish) => match (flags % 8, consumer, publish) {
                (0 | 1, Some(consumer), _) => self.cancel(consumer),
                (2, _, Some(publish)) => self.fail_publish(publish),
                (3, ..) => self.fail(number, if which < 240 { 405 } else { 506 }),
                (4, ..) => self.block(),
                _ => self.unblock(),
            },
            _ => {}
        }
    }
}
