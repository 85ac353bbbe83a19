//! The parts of `amqp_codec::link` beside `Input`, each compared with a model of its documentation.

mod choices;
mod handshake;
mod heartbeat;
mod outgoing;
mod tune;

use choices::Choices;

/// The first byte chooses the part, and the others what happens to it.
pub fn link(data: &[u8]) {
    let mut choices = Choices::new(data);
    match choices.below(6) {
        0 => tune::run(&mut choices),
        1 => heartbeat::run(&mut choices),
        2 => handshake::client::run(choices),
        3 => handshake::server::run(choices),
        4 => handshake::credentials::run(&mut choices),
        _ => outgoing::run(choices),
    }
}
