//! The transport: bytes out, whole or in pieces, and events in. It knows no dialogue. All that
//! passes goes into the check's `record`, which also keeps the connections that are left open.

pub(crate) mod record;

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use amqp_codec::{Limits, OwnedFrame};
use amqp_wire::Framed;
use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::wire::event::Event;
use crate::wire::failure::{Failure, NO_CONNECTION, NOT_READ, REFUSED};
use crate::wire::stream::Stream;
use crate::wire::target::Target;
use crate::wire::transport::record::{INPUT_MAX_MIB, Record};

/// A framed connection of which every byte is in the check's hands.
#[derive(Debug)]
pub(crate) struct Wire {
    framed: Framed<Stream>,
    pub(crate) patience: Duration,
    chop: Chop,
    /// How many times something was sent.
    sent: usize,
    record: Rc<Record>,
    pub(crate) number: usize,
}

/// What is sent in pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chop {
    /// Nothing.
    Nothing,
    /// All but the protocol header, for a broker that takes it in one piece alone.
    AfterTheHeader,
    /// Everything.
    All,
}

/// Between two pieces: long enough for the broker to read the first by itself.
const PAUSE: Duration = Duration::from_millis(1);
/// How many messages of a connection have pauses between their pieces. A check that sends a thousand would take too long.
const PAUSED: usize = 50;
/// How many frames may wait for their turn.
const ASIDE: usize = 10_000;

impl Wire {
    pub(crate) async fn connect(
        target: &Target,
        patience: Duration,
        chop: Chop,
        record: Rc<Record>,
    ) -> Result<Self, Failure> {
        let number = record.connection();
        let failed = |found: &str, detail: String| {
            record.note(number, &format!("cannot connect: {detail}"));
            Err(Failure::new("a TCP connection", found).detail(detail))
        };
        let stream = match timeout(patience, target.connect()).await {
            Ok(Ok(stream)) => stream,
            // Somebody listens, but TLS fails.
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                return failed(NO_CONNECTION, error.to_string());
            }
            Ok(Err(error)) => return failed(REFUSED, error.to_string()),
            Err(_) => {
                let detail: String =
                    format!("no answer from {} within {patience:?}", target.addresses);
                return failed(NO_CONNECTION, detail);
            }
        };
        record.accepted();
        let mut framed = Framed::new(stream, Limits::UNLIMITED);
        framed.aside_max = ASIDE;
        framed.quota = INPUT_MAX_MIB << 20;
        Ok(Self {
            framed,
            patience,
            chop,
            sent: 0,
            record,
            number,
        })
    }

    pub(crate) fn into_framed(self) -> Framed<Stream> {
        self.framed
    }

    /// What holds from now on for body frames that come, in bytes: a larger one is [`Event::Malformed`].
    pub(crate) fn set_frame_max(&mut self, frame_max: u32) {
        self.framed.limits.frame_max = if frame_max == 0 { u32::MAX } else { frame_max };
    }

    /// Sends any bytes. That the other side is gone is no failure here; it is the next event.
    pub(crate) async fn send(&mut self, bytes: impl Into<Bytes>) -> Result<(), Failure> {
        let bytes = match self.record.overrides.get() {
            Some(overrides) => overrides.apply(&bytes.into()).into(),
            None => bytes.into(),
        };
        self.record.sent(self.number, &bytes)?;
        self.send_unrecorded(&bytes).await
    }

    /// Like [`send`](Self::send), but the transcript and the observer do not see these bytes. That
    /// is for thousands of copies of what they have seen.
    pub(crate) async fn send_unrecorded(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.sent += 1;
        let chopped = match self.chop {
            Chop::Nothing => false,
            // Or whatever else a check begins with.
            Chop::AfterTheHeader => self.sent > 1,
            Chop::All => true,
        };
        let (first, rest) = match chopped {
            true => pieces(bytes, self.sent),
            false => (bytes, None),
        };
        let write = async {
            self.framed.stream.write_all(first).await?;
            for piece in rest.into_iter().flatten() {
                match self.sent <= PAUSED {
                    true => tokio::time::sleep(PAUSE).await,
                    false => tokio::task::yield_now().await,
                }
                self.framed.stream.write_all(piece).await?;
            }
            self.framed.stream.flush().await
        };
        match timeout(self.patience, write).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => {
                let note = format!("could not send: {error}");
                self.record.note(self.number, &note);
                Ok(())
            }
            Err(_) => Err(
                Failure::new("a broker that reads what is sent", NOT_READ).detail(format!(
                    "{} bytes could not be sent within {:?}",
                    bytes.len(),
                    self.patience
                )),
            ),
        }
    }

    /// Sends no more, but goes on reading: the other side sees the end of the stream.
    pub(crate) async fn half_close(&mut self) {
        self.record.note(self.number, "end of the stream sent");
        // It is no failure that the other side is gone already.
        let _ = timeout(self.patience, self.framed.stream.shutdown()).await;
    }

    /// Ends the connection with a TCP reset.
    pub(crate) fn reset(self) {
        match self.framed.stream.reset_on_drop() {
            true => self.record.note(self.number, "reset"),
            false => self.record.needs_bare_tcp.set(true),
        }
    }

    /// The next thing that comes, whatever it is, or [`Event::Silence`] when nothing does for this long.
    pub(crate) async fn next_within(&mut self, patience: Duration) -> Event {
        let heard =
            |event: &_, unparsed: &_| self.record.received(self.number, &told(event, unparsed));
        let event = self.framed.next_within(patience, heard).await;
        told(&event, self.framed.unparsed())
    }

    /// The next thing that `wanted` likes; heartbeats are left out, other frames wait for their turn.
    /// On a blocked connection any frame will do, because the wanted one may never come.
    pub(crate) async fn next_where(&mut self, wanted: impl Fn(&OwnedFrame) -> bool) -> Event {
        let before = self.framed.aside().len();
        let wanted = |frame: &_| wanted(frame) || self.record.is_blocked(self.number);
        let heard =
            |event: &_, unparsed: &_| self.record.received(self.number, &told(event, unparsed));
        let event = self.framed.next_where(self.patience, wanted, heard).await;
        match (&event, self.framed.aside().get(before)) {
            (amqp_wire::Event::Silence(_), Some(frame)) => Event::Elsewhere(frame.clone()),
            _ => told(&event, self.framed.unparsed()),
        }
    }
}

/// The event as a check sees it.
fn told(event: &amqp_wire::Event, unparsed: &[u8]) -> Event {
    match event.clone() {
        amqp_wire::Event::Frame(frame) => Event::Frame(frame),
        amqp_wire::Event::Protocol(header) => Event::Protocol(header),
        amqp_wire::Event::Malformed(error) => {
            let start = &unparsed[..unparsed.len().min(64)];
            Event::Malformed(error, Bytes::copy_from_slice(start))
        }
        amqp_wire::Event::Eof => Event::End,
        amqp_wire::Event::Reset(kind) => Event::Reset(kind),
        amqp_wire::Event::Silence(patience) => Event::Silence(patience),
    }
}

/// A message in three pieces, or fewer if it is short: it is cut within the first eleven octets, each time at another
/// place, and before the last octet.
fn pieces(bytes: &[u8], number: usize) -> (&[u8], Option<[&[u8]; 2]>) {
    let (first, rest) = bytes.split_at(bytes.len().min(1 + number % 11));
    let (middle, last) = rest.split_at(rest.len().saturating_sub(1));
    (first, (!rest.is_empty()).then_some([middle, last]))
}
