//! How the broker answers the events of the connection, and what must hold for them.

use amqp_codec::server::{ConsumerId, Delivered, Event, Redelivered};
use amqp_codec::{Method, ReplyCode, basic, connection, exchange, queue, short, tx};

use super::{Session, decisions, message};

impl Session {
    pub(super) fn handle(&mut self, event: Event<u32>) {
        match event {
            Event::Login(login) => {
                let _ = format!("{login:?}");
                match login.user_and_password() {
                    Some((user, _)) if user.is_empty() => self.connection.refuse_login("no name"),
                    Some(_) => self.connection.accept_login(),
                    None => self.connection.challenge(b"more"),
                }
            }
            Event::Open { .. } => self.connection.accept_open(),
            Event::Request { channel, method } => {
                self.requested(channel, &method);
                self.requests.push_back((channel, method));
                if !self.answers_later {
                    self.answer(0);
                }
            }
            Event::Consume { consumer, consume } => {
                assert!(!consume.consumer_tag.is_empty());
                self.consumers.push(consumer);
                self.channels.insert(consumer.channel());
                match consume.exclusive {
                    true => {
                        self.owed.failed(consumer.channel());
                        let code = ReplyCode::ACCESS_REFUSED;
                        self.connection.fail(consumer.channel(), code, "exclusive");
                    }
                    false if self.answers_later => {}
                    false => self.connection.accept_consumer(consumer),
                }
            }
            Event::Publish(publish) => {
                self.owed.published(&publish);
                self.decisions.published(&publish);
                let channel = publish.id.channel();
                self.channels.insert(channel);
                if publish.id.number() > 0 {
                    let publishes = self.publishes.entry(channel).or_default();
                    publishes.push(false);
                    assert_eq!(publishes.len() as u64, publish.id.number());
                }
                let _ = publish.message.headers().len();
                self.returnable.push((publish.id, publish.message));
            }
            Event::Settled { deliveries, .. } => {
                assert!(!deliveries.is_empty());
                self.settled(deliveries);
            }
            Event::Room { consumer } => {
                self.owed.room.remove(&consumer);
                self.deliver(consumer, 10);
            }
            Event::Cancelled { consumer } => {
                assert!(self.consumers.contains(&consumer));
                self.owed.cancelled.insert(consumer);
                let delivered =
                    self.connection
                        .deliver(consumer, &message(1), Redelivered(false), 0);
                assert_eq!(delivered, Delivered::Gone(0));
            }
            Event::ChannelClosed {
                channel, unsettled, ..
            } => {
                assert!(self.ended.insert(channel), "it ends once");
                self.settled(unsettled);
            }
            Event::Closed(ended) => {
                assert!(!ended.to_string().is_empty());
                assert!(self.channels.is_subset(&self.ended));
                self.has_closed = true;
            }
        }
    }

    pub(super) fn settled(&mut self, deliveries: Vec<u32>) {
        assert!(deliveries.is_sorted(), "in the order of the deliveries");
        for delivery in deliveries {
            assert!(self.unsettled.remove(&delivery), "it comes back once");
        }
    }

    /// Answers a request; 0 is the oldest.
    pub(super) fn answer(&mut self, which: u8) {
        let index: usize = usize::from(which) % self.requests.len().max(1);
        let Some((channel, method)) = self.requests.remove(index) else {
            return;
        };
        if let Some((_, answer)) = decisions::of_method(&method) {
            return self.decide(channel, answer, which);
        }
        if self.owed.budget.is_some() {
            self.take_commit(channel);
        }
        let connection = &mut self.connection;
        match method {
            Method::ConnectionUpdateSecret(_) => {
                connection.reply(channel, connection::UpdateSecretOk {});
            }
            Method::ExchangeDeclare(_) => connection.reply(channel, exchange::DeclareOk {}),
            Method::ExchangeDelete(_) => connection.reply(channel, exchange::DeleteOk {}),
            Method::ExchangeBind(_) => connection.reply(channel, exchange::BindOk {}),
            Method::ExchangeUnbind(_) => connection.reply(channel, exchange::UnbindOk {}),
            Method::QueueDeclare(queue::Declare { queue, .. }) => {
                let queue = if queue.is_empty() {
                    short!("named")
                } else {
                    queue
                };
                let declare_ok = queue::DeclareOk {
                    queue,
                    ..Default::default()
                };
                connection.reply(channel, declare_ok);
            }
            Method::QueueBind(_) => connection.reply(channel, queue::BindOk {}),
            Method::QueueUnbind(_) => connection.reply(channel, queue::UnbindOk {}),
            Method::QueuePurge(_) => connection.reply(channel, queue::PurgeOk::default()),
            Method::QueueDelete(_) => connection.reply(channel, queue::DeleteOk::default()),
            Method::BasicGet(get) if get.queue == "empty" => {
                connection.reply(channel, basic::GetEmpty::default());
            }
            Method::BasicGet(_) => {
                self.last_delivery += 1;
                let keep = self.last_delivery;
                let delivered =
                    connection.reply_get(channel, &message(10), Redelivered(false), 0, keep);
                self.delivered(keep, delivered);
            }
            Method::TxCommit(_) => connection.reply(channel, tx::CommitOk {}),
            Method::TxRollback(_) => connection.reply(channel, tx::RollbackOk {}),
            other => panic!("{other:?} is no request"),
        }
    }

    pub(super) fn deliver(&mut self, consumer: ConsumerId, size: u16) {
        self.last_delivery += 1;
        let keep = self.last_delivery;
        let delivered = self
            .connection
            .deliver(consumer, &message(size), Redelivered(false), keep);
        if matches!(delivered, Delivered::NoRoom(_)) {
            self.owed.room.insert(consumer);
        }
        self.delivered(keep, delivered);
    }

    pub(super) fn delivered(&mut self, keep: u32, delivered: Delivered<u32>) {
        match delivered {
            Delivered::Unsettled => assert!(self.unsettled.insert(keep)),
            Delivered::Settled(back) | Delivered::NoRoom(back) | Delivered::Gone(back) => {
                assert_eq!(back, keep);
            }
        }
    }
}
