//! Generates whole conversations, for fuzzing a client or a broker.
//!
//! A [`Peer`] plays one end of a connection, and your code is the other end. [`Peer::client`] opens channels, declares
//! queues, publishes, consumes and acks. [`Peer::server`] answers requests, and delivers, confirms and returns messages.
//! The peer takes its choices from a fuzzer's bytes, or from a [`seed`]. It keeps to the protocol, unless you give it
//! one [`Violation`] to commit.
//!
//! 1. Send the bytes from [`take_output`](Peer::take_output) to your code.
//! 2. Pass the answer to [`handle_input`](Peer::handle_input), and repeat until the conversation
//!    [`is_over`](Peer::is_over).
//! 3. Ask for the [`verdict`](Peer::verdict). A [`Failure`] shows the frames of both sides, and a
//!    [`Reduction`] makes it short.
//!
//! A [`Workload`] is a client whose [`Feature`]s you choose. It can leave out what your broker
//! lacks, and demand more: whole messages, their order, deliveries to each consumer, and no loss
//! when a connection is cut or the broker restarts.
//!
//! # A broker, with cargo-fuzz
//! ```no_run
//! # macro_rules! fuzz_target { (|$input:ident: $type:ty| $body:block) => { let _ = |$input: $type| $body; } }
//! # #[derive(Default)] struct MyBroker;
//! # impl MyBroker { fn answer(&mut self, _: &[u8]) -> Vec<u8> { Vec::new() } }
//! use amqp_codec::conversation::{Peer, Violation};
//!
//! fuzz_target!(|input: (u8, &[u8])| {
//!     // A number beyond the list gives a valid conversation.
//!     let violation = Violation::OF_CLIENTS.get(usize::from(input.0)).copied();
//!     let mut client = Peer::client(input.1).login("me", "secret").violation(violation);
//!     let mut broker = MyBroker::default();
//!     while !client.is_over() {
//!         match broker.answer(&client.take_output()).as_slice() {
//!             [] => client.handle_end_of_stream(),
//!             answer => client.handle_input(answer),
//!         }
//!     }
//!     client.verdict().unwrap();
//! });
//! ```
//!
//! # A client, with proptest
//! ```no_run
//! # #[derive(Default)] struct MyClient;
//! # impl MyClient { fn work(&mut self, _: &[u8]) -> Vec<u8> { Vec::new() } }
//! use amqp_codec::conversation::{Peer, Violation};
//! use proptest::{collection::vec, option, prelude::*, sample::select};
//!
//! let violations = option::of(select(Violation::OF_SERVERS));
//! proptest!(|(choices in vec(any::<u8>(), 0..1024), violation in violations)| {
//!     let mut server = Peer::server(&choices).violation(violation);
//!     // It publishes and consumes for a while, and then closes its connection.
//!     let mut client = MyClient::default();
//!     while !server.is_over() {
//!         match client.work(&server.take_output()).as_slice() {
//!             [] => server.handle_end_of_stream(),
//!             requests => server.handle_input(requests),
//!         }
//!     }
//!     server.verdict()?;
//! });
//! ```
//!
//! Both examples take silence for the end of the stream, so the client under test has to close when it has no more work.
//! On a socket, call [`handle_end_of_stream`](Peer::handle_end_of_stream) when a read ends, fails or times out.
//!
//! The same choices give the same conversation if your code sends the same bytes in the same pieces.
//!
//! # What is checked
//! Each peer checks that your frames are well formed, when and how you close, and the
//! [rules](crate::observer::Rule) of the observer.
//!
//! A client also follows its messages through the broker's queues, by their message ids:
//!
//! - Now and then it waits until each publish is confirmed, each unroutable mandatory message is
//!   returned, and no queue holds a message while one of its consumers has room. Like RabbitMQ, a
//!   broker must also return such a message when its transaction commits. A consumer that gets
//!   nothing can hide behind the others of its queue; [`Feature::EachConsumer`] finds it.
//! - A message arrives with its body unchanged, only from the queues that are bound for it, and only
//!   once it is committed. It comes again only after a requeue, and then with `redelivered`.
//! - At the end it closes its channels and reads its queues. Each message must be where the acks,
//!   commits and rollbacks say.
//!
//! The client cannot tell a slow broker from one that has lost something. So it waits, and names
//! what is missing when you end the stream. No policy of the broker may drop its messages.
//! [`Feature`] describes the further checks of a workload.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "the limits on steps and on input keep all counters small"
)]

mod choices;
mod client;
mod feature;
mod message;
mod network;
mod peer;
mod reduction;
mod referee;
mod server;
mod violation;
mod wire;
mod workload;

pub use choices::seed;
pub use feature::Feature;
pub use network::Action;
pub use peer::Peer;
pub use reduction::Reduction;
pub use referee::{Checked, Failure, Harm};
pub use violation::{Scope, Violation};
pub use workload::Workload;
