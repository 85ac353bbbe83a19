//! What the broker and the network do to the client.

use std::time::Duration;

use amqp_client::codec::ReplyCode;
use fastrand::Rng;

use crate::network::Network;
use crate::plan::Fault;
use crate::world::World;

pub(crate) async fn strike(fault: Fault, world: &World, network: &Network, rng: &mut Rng) {
    let broker = &world.broker;
    let all = broker.clients();
    let one = rng.choice(&all).into_iter();
    match fault {
        Fault::CutOne => one.for_each(|connection| connection.cut()),
        Fault::CutAll => all.iter().for_each(|connection| connection.cut()),
        Fault::CloseConnection => {
            one.for_each(|connection| connection.close(ReplyCode::CONNECTION_FORCED, "operator"));
        }
        Fault::CloseChannels => {
            for connection in &all {
                let text = "delivery acknowledgement timed out";
                connection.close_channel(rng.u16(1..4), ReplyCode::PRECONDITION_FAILED, text);
            }
        }
        Fault::Restart => broker.restart(),
        Fault::Block => {
            broker.block("low on memory");
            tokio::time::sleep(Duration::from_millis(rng.u64(..20))).await;
            broker.unblock();
        }
        Fault::ExpireTokens => {
            network.expire_all_tokens();
            world.reach("an expired token");
        }
    }
}
