//! What the broker does of its own accord.

use amqp_codec::ReplyCode;
use amqp_codec::server::{ChannelId, PublishId};

use super::Session;
use super::steps::Act;

impl Session {
    pub(super) fn act(&mut self, act: &Act) {
        let publish = |which: &u8| {
            let count = self.returnable.len().max(1);
            self.returnable.get(usize::from(*which) % count).cloned()
        };
        let consumer = |which: &u8| {
            let count = self.consumers.len().max(1);
            self.consumers.get(usize::from(*which) % count).copied()
        };
        match act {
            Act::AnswerLater(later) => self.answers_later = *later,
            Act::Answer { which } => self.answer(*which),
            Act::Accept { which } => {
                if let Some(consumer) = consumer(which) {
                    self.connection.accept_consumer(consumer);
                }
            }
            Act::TakeCommit { which } => {
                if let Some(channel) = self.connection.channel((which % 5).into()) {
                    self.take_commit(channel);
                }
            }
            Act::FailPublish { which } => {
                if let Some((id, _)) = publish(which) {
                    self.owed.failed(id.channel());
                    self.connection
                        .fail_publish(id, ReplyCode::NOT_FOUND, "late");
                }
            }
            Act::AskForRoom { which } => {
                if let Some(consumer) = consumer(which)
                    && !self.connection.has_room(consumer, 0)
                {
                    self.owed.room.insert(consumer);
                }
            }
            Act::Reserve { which, size } => {
                if let Some(consumer) = consumer(which) {
                    self.reserve(consumer, *size);
                }
            }
            Act::UseReservation { which, size } => self.use_reservation(*which, *size),
            Act::Confirm { which } => {
                if let Some((id, _)) = publish(which) {
                    self.settle(id);
                    self.connection.confirm(id);
                }
            }
            Act::ConfirmMany { every } => {
                let every = usize::from(*every % 3 + 1);
                let publishes = std::mem::take(&mut self.returnable);
                for (index, (id, message)) in publishes.into_iter().enumerate() {
                    if index % every == 0 {
                        self.settle(id);
                        self.connection.confirm(id);
                    } else {
                        self.returnable.push((id, message));
                    }
                }
            }
            Act::Reject { which } => {
                if let Some((id, _)) = publish(which) {
                    self.settle(id);
                    self.connection.reject(id);
                }
            }
            Act::Return { which } => {
                if let Some((id, message)) = publish(which) {
                    self.allowed += message.size() * 2;
                    self.owed.answered(id);
                    let code = ReplyCode::NO_ROUTE;
                    self.connection.return_message(id, code, &message);
                }
            }
            Act::Deliver { which, size } => {
                if let Some(consumer) = consumer(which) {
                    self.allowed += usize::from(*size) * 2;
                    self.deliver(consumer, *size);
                }
            }
            Act::Cancel { which } => {
                if let Some(consumer) = consumer(which) {
                    self.owed.cancelled.insert(consumer);
                    self.connection.cancel(consumer);
                }
            }
            Act::FailChannel { which, code } => {
                let mut channels = self.channels.iter();
                let count = self.channels.len().max(1);
                if let Some(&id) = channels.nth(usize::from(*which) % count) {
                    self.owed.failed(id);
                    self.connection
                        .fail(id, ReplyCode(*code), "ä".repeat(200).as_str());
                }
            }
            Act::FailConnection { code } => {
                let connection = ChannelId::CONNECTION;
                self.connection.fail(connection, ReplyCode(*code), "over");
            }
            Act::Block => self.connection.block("no memory"),
            Act::Unblock => self.connection.unblock(),
        }
    }

    pub(super) fn settle(&mut self, id: PublishId) {
        self.owed.answered(id);
        let publishes = self.publishes.get_mut(&id.channel());
        if let Some(publishes) = publishes
            && let Some(index) = id.number().checked_sub(1)
        {
            publishes[index as usize] = true;
        }
    }
}
