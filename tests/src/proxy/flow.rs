use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use amqp_codec::{Limits, MethodId, ProtocolHeader, RawFrame, frame};
use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::link::Ending;
use super::lock;
use crate::wire::DEADLINE;

/// The faults of one direction of a connection. Offsets count the bytes of that direction, from its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Faults {
    cut: Option<(u64, Ending)>,
    hold: Option<u64>,
    delay: Duration,
    rate: Option<u64>,
}

impl Faults {
    /// Ends the whole connection after exactly this many bytes.
    #[must_use]
    pub fn cut_at(self, offset: u64, how: Ending) -> Self {
        Self {
            cut: Some((offset, how)),
            ..self
        }
    }

    /// After exactly this many bytes, stops reading and forwarding until the hold is released.
    #[must_use]
    pub fn hold_at(self, offset: u64) -> Self {
        Self {
            hold: Some(offset),
            ..self
        }
    }

    /// Forwards each byte this long after it came, like a long line. About 64 KiB can be on their way.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Forwards at most about this many bytes a second.
    ///
    /// # Panics
    /// With zero. Use [`hold_at`](Self::hold_at) instead.
    #[must_use]
    pub fn throttle(self, bytes_per_second: u64) -> Self {
        assert!(bytes_per_second > 0, "nothing at all is a hold");
        Self {
            rate: Some(bytes_per_second),
            ..self
        }
    }

    /// The number of bytes until the next fault.
    fn room(&self, sent: u64) -> u64 {
        let stop = [self.hold, self.cut.map(|(offset, _)| offset)]
            .into_iter()
            .flatten()
            .min();
        stop.map_or(u64::MAX, |stop| stop.saturating_sub(sent))
    }
}

/// One direction of a connection: the bytes that have passed, and its faults. A change applies to bytes that have not
/// passed yet. If an offset has already passed, the fault happens at once.
#[derive(Debug)]
pub struct Flow {
    faults: watch::Sender<Faults>,
    count: watch::Sender<u64>,
    passed: Mutex<Vec<u8>>,
    /// The number of bytes to keep.
    kept: AtomicUsize,
}

/// The number of bytes that are kept of each direction by default.
const RECORDED: usize = 16 << 20;

/// A flow stops reading while this many bytes wait for their delay, so that a fast sender is slowed down.
const WINDOW: usize = 64 * 1024;

/// The position of a frame among the bytes that have passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The offsets of the frame's first byte and of the byte after its end.
    pub range: Range<u64>,
    /// The frame type; `b'A'` for a protocol header.
    pub kind: u8,
    /// The channel.
    pub channel: u16,
    /// The method, if it is a method frame.
    pub method: Option<MethodId>,
}

impl Flow {
    pub(super) fn new(faults: Faults) -> Self {
        Self {
            faults: watch::Sender::new(faults),
            count: watch::Sender::new(0),
            passed: Mutex::default(),
            kept: AtomicUsize::new(RECORDED),
        }
    }

    /// Changes the faults.
    pub fn change(&self, change: impl FnOnce(Faults) -> Faults) {
        self.faults.send_modify(|faults| *faults = change(*faults));
    }

    /// Holds all bytes that have not passed yet.
    pub fn hold(&self) {
        let sent = self.count();
        self.change(|faults| faults.hold_at(sent));
    }

    /// Ends a hold.
    pub fn release(&self) {
        self.change(|faults| Faults {
            hold: None,
            ..faults
        });
    }

    /// How many bytes have passed.
    pub fn count(&self) -> u64 {
        *self.count.borrow()
    }

    /// Keeps this many bytes instead of 16 MiB.
    pub fn keep(&self, bytes: usize) {
        self.kept.store(bytes, Ordering::Relaxed);
    }

    /// All bytes that have passed.
    ///
    /// # Panics
    /// They are more than the flow [keeps](Self::keep).
    pub fn bytes(&self) -> Vec<u8> {
        self.read_all(<[u8]>::to_vec)
    }

    /// The complete frames in [`bytes`](Self::bytes), and the protocol header.
    pub fn frames(&self) -> Vec<Span> {
        self.read_all(spans)
    }

    /// How often this method has passed.
    pub fn count_method(&self, method: MethodId) -> usize {
        let spans = self.frames();
        spans.iter().filter(|it| it.method == Some(method)).count()
    }

    fn read_all<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        let passed = lock(&self.passed);
        assert!(
            passed.len() < self.kept.load(Ordering::Relaxed),
            "more bytes have passed than the proxy keeps"
        );
        read(&passed)
    }

    /// Waits until this many bytes have passed.
    ///
    /// # Panics
    /// They have not within the deadline.
    pub async fn wait_for(&self, count: u64) {
        let mut passed = self.count.subscribe();
        if timeout(DEADLINE, passed.wait_for(|passed| *passed >= count))
            .await
            .is_err()
        {
            panic!(
                "only {} of {count} bytes passed within {DEADLINE:?}",
                self.count()
            );
        }
    }

    fn record(&self, bytes: &[u8]) {
        let mut passed = lock(&self.passed);
        let room = self
            .kept
            .load(Ordering::Relaxed)
            .saturating_sub(passed.len());
        let kept = bytes.len().min(room);
        passed.extend_from_slice(&bytes[..kept]);
        drop(passed);
        self.count.send_modify(|count| *count += bytes.len() as u64);
    }

    /// Forwards until the sender ends its stream, or a fault ends the connection. Forwards the end of the stream too.
    pub(super) async fn run(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> Result<(), Ending> {
        let failed = |_: io::Error| Ending::Reset;
        let mut faults = self.faults.subscribe();
        let mut buffer = vec![0; 16 * 1024];
        // The pieces that were read and not yet forwarded, and when each is due.
        let mut waiting: VecDeque<(Instant, Bytes)> = VecDeque::new();
        let mut end: Option<io::Result<()>> = None;
        loop {
            let now = *faults.borrow_and_update();
            if let Some((offset, how)) = now.cut
                && self.count() >= offset
            {
                return Err(how);
            }
            let room = usize::try_from(now.room(self.count())).unwrap_or(usize::MAX);
            if room == 0 {
                // The sender is stored in the flow, which lives as long as this function's caller.
                let _ = faults.changed().await;
                continue;
            }
            if waiting.is_empty()
                && let Some(end) = end
            {
                end.map_err(failed)?;
                return to.shutdown().await.map_err(failed);
            }
            let due = waiting.front().map(|(due, _)| *due);
            if due.is_none_or(|due| due > Instant::now()) {
                let on_the_way: usize = waiting.iter().map(|(_, bytes)| bytes.len()).sum();
                let wanted = room
                    .min(WINDOW)
                    .saturating_sub(on_the_way)
                    .min(buffer.len());
                tokio::select! {
                    biased;
                    _ = faults.changed() => {}
                    () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                    read = from.read(&mut buffer[..wanted]), if wanted > 0 && end.is_none() => match read {
                        Ok(0) | Err(_) => end = Some(read.map(drop)),
                        Ok(read) => {
                            let bytes = Bytes::copy_from_slice(&buffer[..read]);
                            waiting.push_back((Instant::now() + now.delay, bytes));
                        }
                    },
                }
                continue;
            }
            let (_, bytes) = &mut waiting[0];
            // With a limited rate, twenty pieces a second.
            let piece = now
                .rate
                .map_or(usize::MAX, |rate| (rate / 20).max(1) as usize);
            let piece = piece.min(room).min(bytes.len());
            let began = Instant::now();
            let written = tokio::select! {
                biased;
                _ = faults.changed() => continue,
                written = to.write(&bytes[..piece]) => written.map_err(failed)?,
            };
            self.record(&bytes[..written]);
            bytes.advance(written);
            if bytes.is_empty() {
                waiting.pop_front();
            }
            if let Some(rate) = now.rate {
                let due = Duration::from_secs_f64(written as f64 / rate as f64);
                sleep(due.saturating_sub(began.elapsed())).await;
            }
        }
    }
}

fn spans(bytes: &[u8]) -> Vec<Span> {
    let limits = Limits::UNLIMITED;
    let mut spans = Vec::new();
    let mut at = 0;
    if ProtocolHeader::parse(bytes).is_some() {
        spans.push(Span {
            range: 0..8,
            kind: b'A',
            channel: 0,
            method: None,
        });
        at = 8;
    }
    while let Ok(Some((raw, len))) = RawFrame::parse(&bytes[at..], &limits) {
        let method = match *raw.payload {
            [c0, c1, m0, m1, ..] if raw.kind == frame::METHOD => Some(MethodId {
                class: u16::from_be_bytes([c0, c1]),
                method: u16::from_be_bytes([m0, m1]),
            }),
            _ => None,
        };
        let range = at as u64..(at + len) as u64;
        spans.push(Span {
            range,
            kind: raw.kind,
            channel: raw.channel,
            method,
        });
        at += len;
    }
    spans
}
