//! The parts of a generated program. Each has a queue of its own, and checks what it is told.
//!
//! An actor returns `None` if it ends early, because of a fault or the ending.

mod actor;
mod consuming;
mod health;
mod publishing;
mod requests;
mod reserve;
mod shared_channel;
mod topology;
mod transactions;
mod working;

use amqp_client::Client;

pub(crate) use self::actor::{Actor, MESSAGES};
use crate::plan::Role;

impl Actor {
    pub(crate) async fn play(self, role: Role, client: Client) {
        let _ = match role {
            Role::Publish => publishing::publish(self, client).await,
            Role::FireAndForget => publishing::fire_and_forget(self, client).await,
            Role::PublishToManyExchanges => publishing::to_many_exchanges(self, client).await,
            Role::Consume => consuming::consume(self, client).await,
            Role::ConsumeWithoutAcks => consuming::consume_without_acks(self, client).await,
            Role::Get => consuming::get(self, client).await,
            Role::ReadStream => consuming::read_stream(self, client).await,
            Role::Work => working::work(self, client).await,
            Role::WorkWithReserve => reserve::work(self, client).await,
            Role::StopWaitingWorker => working::stop_waiting_worker(self, client).await,
            Role::Request => requests::request(self, client).await,
            Role::Transact => transactions::transact(self, client).await,
            Role::Relay => transactions::relay(self, client).await,
            Role::DeclareAndDelete => topology::declare_and_delete(self, client).await,
            Role::OutliveDeletion => topology::outlive_deletion(self, client).await,
            Role::WatchHealth => health::watch(self, client).await,
            Role::ShareChannel => shared_channel::share(self).await,
        };
    }
}
