//! The reply of a broker to each request. Servers that answer everything take their replies from here.

use amqp_codec::{Method, ShortStr, basic, channel, confirm, connection, exchange, queue, tx};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Greeting, Peer};

impl<S: AsyncRead + AsyncWrite + Unpin> Peer<S> {
    /// Sends the reply by which a request succeeds. Returns `false` if the method has no reply.
    ///
    /// Names and tags are those of the request, and basic.get finds no message. The message count of a queue is the
    /// [number in its name](number_in), and its consumer count is one more, so that a test can tell replies apart.
    #[rustfmt::skip]
    pub async fn answer(&mut self, on: u16, request: &Method<'_>) -> bool {
        match request {
            Method::ConnectionStartOk(_) => self.send(0, Greeting::default().tune).await,
            Method::ConnectionOpen(_) => self.send(0, connection::OpenOk::default()).await,
            Method::ConnectionUpdateSecret(_) => self.send(0, connection::UpdateSecretOk {}).await,
            Method::ConnectionClose(_) => self.send(0, connection::CloseOk {}).await,
            Method::ChannelOpen(_) => self.send(on, channel::OpenOk::default()).await,
            Method::ChannelClose(_) => self.send(on, channel::CloseOk {}).await,
            Method::ExchangeDeclare(it) if !it.no_wait => self.send(on, exchange::DeclareOk {}).await,
            Method::ExchangeDelete(it) if !it.no_wait => self.send(on, exchange::DeleteOk {}).await,
            Method::ExchangeBind(it) if !it.no_wait => self.send(on, exchange::BindOk {}).await,
            Method::ExchangeUnbind(it) if !it.no_wait => self.send(on, exchange::UnbindOk {}).await,
            Method::QueueDeclare(it) if !it.no_wait => {
                let (queue, message_count) = (it.queue.clone(), number_in(&it.queue));
                self.send(on, queue::DeclareOk { queue, message_count, consumer_count: message_count + 1 }).await;
            }
            Method::QueueBind(it) if !it.no_wait => self.send(on, queue::BindOk {}).await,
            Method::QueueUnbind(_) => self.send(on, queue::UnbindOk {}).await,
            Method::QueuePurge(it) if !it.no_wait => {
                self.send(on, queue::PurgeOk { message_count: number_in(&it.queue) }).await;
            }
            Method::QueueDelete(it) if !it.no_wait => {
                self.send(on, queue::DeleteOk { message_count: number_in(&it.queue) }).await;
            }
            Method::BasicQos(_) => self.send(on, basic::QosOk {}).await,
            Method::BasicConsume(it) if !it.no_wait => {
                self.send(on, basic::ConsumeOk { consumer_tag: it.consumer_tag.clone() }).await;
            }
            Method::BasicCancel(it) if !it.no_wait => {
                self.send(on, basic::CancelOk { consumer_tag: it.consumer_tag.clone() }).await;
            }
            Method::BasicGet(_) => self.send(on, basic::GetEmpty::default()).await,
            Method::BasicRecover(_) => self.send(on, basic::RecoverOk {}).await,
            Method::ConfirmSelect(it) if !it.no_wait => self.send(on, confirm::SelectOk {}).await,
            Method::TxSelect(_) => self.send(on, tx::SelectOk {}).await,
            Method::TxCommit(_) => self.send(on, tx::CommitOk {}).await,
            Method::TxRollback(_) => self.send(on, tx::RollbackOk {}).await,
            _ => return false,
        }
        true
    }
}

/// The digits of a name as a number, or zero.
pub fn number_in(name: &ShortStr<'_>) -> u32 {
    let digits = name
        .to_string_lossy()
        .replace(|it: char| !it.is_ascii_digit(), "");
    digits.parse().unwrap_or(0)
}
