//! Follows each message of a connection from the frames alone, for proxies, fuzzers and tests.
//!
//! Give an [`Observer`] the frames of both directions. It tells you what became of each publish and
//! each delivery, why each channel closed, and which side broke a [`Rule`]. It performs no I/O,
//! reads no clock, and shares no logic with this project's client or server.
//!
//! ```
//! use std::time::Duration;
//! use amqp_codec::observer::{Event, Observer, PublishState, Side};
//! use amqp_codec::{Frame, Method, basic, channel, confirm};
//!
//! let method = |method: Method<'static>| Frame::Method { channel: 1, method };
//! let frames = [
//!     (Side::Client, method(channel::Open::default().into())),
//!     (Side::Server, method(channel::OpenOk::default().into())),
//!     (Side::Client, method(confirm::Select::default().into())),
//!     (Side::Server, method(confirm::SelectOk {}.into())),
//!     (Side::Client, method(basic::Publish::default().into())),
//!     (Side::Client, Frame::Header { channel: 1, header: Default::default() }),
//! ];
//! let mut observer = Observer::new();
//! for (side, frame) in &frames {
//!     for event in observer.observe(*side, frame, Duration::ZERO) {
//!         println!("{event:?}");
//!     }
//! }
//!
//! let left = observer.end();
//! let [Event::PublishEnded(publish)] = &left[..] else { panic!() };
//! assert_eq!((publish.number, publish.state), (Some(1), PublishState::Unconfirmed));
//! ```
//!
//! # What it can know
//!
//! The observer may sit at either end, or between them. Pass the frames in the order in which they
//! went by, so that no answer comes before its cause. Frames can cross, so it never assumes that
//! one side has read what the other has sent. It also accepts what RabbitMQ sends early, late or
//! twice, such as a delivery after cancel-ok.
//!
//! If frames are missing, or the connection began earlier, call [`Observer::gap`]. Channels that
//! open after that are followed as usual. On the others it reports no broken rule, and the state of
//! each publish is unknown. It still reports their returns, nacks and closes, and follows a
//! consumer's later deliveries once the client has settled one. The same holds for a channel
//! number that the client has opened again without waiting for the close-ok.
//!
//! A broker does not answer an ack. So an acked delivery is one whose ack went by before any close.
//! When the server closes, [`Event::InDoubt`] says how many of the last ones it may have ignored.
//! If a gap has hidden tx.select, a rollback can still undo the acks before the first commit.

mod channel;
mod connection;
mod consumers;
mod content;
mod deliveries;
mod event;
mod progress;
mod publishes;
mod rule;
mod shrink;

pub use connection::Observer;
pub use event::{Close, Delivery, DeliveryState, Event, Message, Publish, PublishState, Return};
pub use rule::{Breach, Rule, Side};
