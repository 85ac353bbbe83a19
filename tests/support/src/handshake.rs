//! A scripted server that stops in the middle of the handshake.

use amqp_client::codec::connection;
use amqp_client::error::Step;
use amqp_tests::peer::{Greeting, Peer};
use tokio::io::{AsyncRead, AsyncWrite};

/// The steps of the handshake, in their order.
pub const STEPS: [Step; 3] = [Step::Start, Step::Credentials, Step::Open];

/// Plays the server until the client waits in this step.
pub async fn play_until<S: AsyncRead + AsyncWrite + Unpin>(peer: &mut Peer<S>, step: Step) {
    if step == Step::Start {
        peer.expect_protocol().await;
        return;
    }
    let greeting = Greeting::default();
    peer.greet(&greeting).await;
    if step == Step::Open {
        peer.tune(greeting.tune).await;
        peer.expect::<connection::Open>(0).await;
    }
}
