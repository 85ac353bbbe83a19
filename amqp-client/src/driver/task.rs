//! The task of a connection.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::Sleep;

use super::later::Later;
use super::state::{Shared, State};
use crate::error::{CloseCause, Closed, IoError};
use crate::proto::{Authenticator, Batch, Input, trace_received, trace_sent};

/// The initial and the largest size of a read. The size doubles after each read that filled the buffer.
const READ_SIZES: (usize, usize) = (4 * 1024, 128 * 1024);
/// The largest number of slices in one write.
const SLICES: usize = 64;
/// The number of frames or complete deliveries that are handled before the lock is released.
const FRAMES_AT_ONCE: usize = 128;
/// The number of reads before writing again.
const READS: usize = 4;
/// The number of rounds of writing and reading before other tasks run.
const ROUNDS: usize = 4;
/// The number of bytes to read before other tasks run. The limit is small, so that consumers receive deliveries while
/// those are in the CPU cache. It also keeps the heap from growing and shrinking in every turn.
const READ_IN_A_TURN: usize = 64 * 1024;
/// How long shutting down the stream may take. After the connection has ended, its last frames are written and the
/// stream is closed within this time. After a failed write, the peer's last frames are read within this time.
const LINGER: Duration = Duration::from_secs(1);
/// After a deadline has passed, at most this many bytes are read before the timeout is handled. This is more than a
/// socket's receive buffer holds, so it covers all input that arrived in time.
const MAX_OVERDUE_BYTES: usize = 8 << 20;

/// Moves bytes between the transport and the state, and handles deadlines, until the connection has ended.
pub(super) struct Task<T> {
    shared: Arc<Shared>,
    transport: T,
    input: Input,
    authenticator: Authenticator,
    read_size: usize,
    /// The bytes received since other tasks ran.
    read_in_turn: usize,
    batch: Batch,
    /// Empty between uses. Kept for its allocated memory.
    later: Later,
    /// The bytes that the transport has accepted.
    written: u64,
    /// Whether the transport may still buffer written bytes, such as an incomplete TLS record.
    unflushed: bool,
    broken: Option<Broken>,
    /// Set when a deadline has passed: the bytes that may still be read before the timeout is handled.
    overdue: Option<usize>,
    timer: Timer,
    /// After the connection has ended: the time until which its last frames may be written.
    linger_until: Option<Instant>,
}

/// A write has failed. The task keeps reading, because the peer's last frames may contain the reason. Reading stops at
/// the end of the stream, or at the deadline `until`.
struct Broken {
    error: io::Error,
    until: Instant,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Task<T> {
    pub(super) fn new(shared: Arc<Shared>, transport: T, authenticator: Authenticator) -> Self {
        let input = shared.look(|state| Input::new(state.conn.limits()));
        Task {
            shared,
            transport,
            input,
            authenticator,
            read_size: READ_SIZES.0,
            read_in_turn: 0,
            batch: Batch::new(),
            later: Later::default(),
            written: 0,
            unflushed: false,
            broken: None,
            overdue: None,
            timer: Timer::new(),
            linger_until: None,
        }
    }

    /// Writes the outgoing buffer, as far as the transport accepts it. Returns whether it accepted any bytes.
    ///
    /// Writes one batch at a time, so that reading continues while other tasks publish.
    fn write(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if self.broken.is_some() || (self.batch.is_empty() && !self.next_batch(now)) {
            return false;
        }
        let mut progress = false;
        while !self.batch.is_empty() && self.broken.is_none() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let used = self.batch.chunks_vectored(&mut slices);
            match Pin::new(&mut self.transport).poll_write_vectored(cx, &slices[..used]) {
                Poll::Ready(Ok(0)) => self.writing_failed(io::ErrorKind::WriteZero.into(), now),
                Poll::Ready(Ok(count)) => {
                    self.batch.advance(count);
                    self.written += count as u64;
                    self.unflushed = true;
                    progress = true;
                }
                Poll::Ready(Err(error)) => self.writing_failed(error, now),
                Poll::Pending => break,
            }
        }
        progress
    }

    fn flush(&mut self, cx: &mut Context<'_>, now: Instant) {
        if self.unflushed && self.broken.is_none() {
            match Pin::new(&mut self.transport).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(error)) => self.writing_failed(error, now),
                Poll::Pending => {}
            }
        }
    }

    /// After a failed write the task only reads. Slow consumers and unsent replies no longer pause the reading.
    #[cold]
    fn writing_failed(&mut self, error: io::Error, now: Instant) {
        let until = now + LINGER;
        self.broken = Some(Broken { error, until });
        self.shared.with_task(&mut self.later, |state| {
            state.conn.stop_sending();
            state.raise_all_consumer_budgets();
        });
    }

    fn next_batch(&mut self, now: Instant) -> bool {
        let batch = &mut self.batch;
        let is_new = self.shared.with_task(&mut self.later, |state| {
            state.set_awake();
            state.conn.poll_transmit(now, batch)
        });
        if is_new {
            trace_sent(&self.batch);
        }
        is_new
    }

    /// Reads once and handles the input. Returns whether anything happened.
    fn read(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        self.input.reserve(self.read_size);
        let buffer = self.input.buffer();
        let room = buffer.capacity() - buffer.len();
        let count = match pin!(self.transport.read_buf(buffer)).poll(cx) {
            Poll::Pending => return false,
            Poll::Ready(Ok(0)) => {
                self.transport_ended(CloseCause::EndOfStream);
                return true;
            }
            Poll::Ready(Ok(count)) => count,
            // TLS ended without close_notify. The AMQP state machine knows whether the stream was cut off.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.transport_ended(CloseCause::EndOfStream);
                return true;
            }
            Poll::Ready(Err(error)) => {
                self.transport_ended(CloseCause::Io(IoError::from(error)));
                return true;
            }
        };
        self.read_in_turn += count;
        if count == room {
            self.read_size = (self.read_size * 2).min(READ_SIZES.1);
        }
        trace_received(&self.input);
        if let Some(left) = &mut self.overdue {
            *left = left.saturating_sub(count);
        }
        let (shared, input, later) = (&self.shared, &mut self.input, &mut self.later);
        loop {
            let (more, challenge) = shared.with_task(later, |state| {
                let more = state.conn.handle_some_input(now, input, FRAMES_AT_ONCE);
                (more, state.conn.take_challenge())
            });
            if let Some(challenge) = challenge {
                // This runs code of the program, so the state must not be locked.
                let answer = self.authenticator.answer(&challenge);
                shared.with_task(later, |state| state.conn.log_in(answer));
            }
            if !more {
                return true;
            }
        }
    }

    fn transport_ended(&mut self, cause: CloseCause) {
        let written = self.written;
        self.shared.with_task(&mut self.later, |state| {
            state.conn.handle_transport_end(written, cause);
        });
    }

    /// Sets the deadline for writing the last frames after the connection has ended. Returns `Ready` if a write has
    /// failed, or if there are no frames to send.
    fn start_linger(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        if self.broken.is_none() && self.shared.look(|state| state.conn.has_final_frames()) {
            self.linger_until = Some(now + LINGER);
            return Poll::Pending;
        }
        // Sends the close_notify of TLS, if that is possible without waiting.
        let _ = Pin::new(&mut self.transport).poll_shutdown(cx);
        Poll::Ready(())
    }

    /// Writes the last frames, ends the stream, and reads until the peer has ended it too. Closing a socket with unread
    /// input could discard frames that the peer has not received yet.
    fn poll_linger(&mut self, cx: &mut Context<'_>, now: Instant, until: Instant) -> Poll<()> {
        while self.write(cx, now) {}
        if self.broken.is_some() {
            return Poll::Ready(());
        }
        if self.batch.is_empty()
            && let Poll::Ready(result) = Pin::new(&mut self.transport).poll_shutdown(cx)
        {
            // The program need not wait for the peer.
            self.report_end();
            if result.is_err() || self.poll_discard(cx).is_ready() {
                return Poll::Ready(());
            }
        }
        self.timer.poll(cx, Some(until), now)
    }

    /// Tells the futures that wait for the end of the connection how it has ended.
    fn report_end(&self) {
        if let Some(closed) = self.shared.look(|state| state.conn.closed().cloned()) {
            self.shared.end(closed);
        }
    }

    /// Discards input until the peer has ended the stream.
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        for _ in 0..READS {
            let buffer = self.input.buffer();
            buffer.clear();
            buffer.reserve(self.read_size);
            match pin!(self.transport.read_buf(buffer)).poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(_)) => {}
            }
        }
        // The peer may send without end. Other tasks and the timer must run too.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// One round of writing, reading and handling deadlines. `Ready` if another round should follow.
    fn poll_round(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        self.write(cx, now);
        self.flush(cx, now);
        let reading = self.read_some(cx, now);
        let had_batch = !self.batch.is_empty();
        let (batch, waker) = (&mut self.batch, cx.waker());
        let broken_until = self.broken.as_ref().map(|broken| broken.until);
        let next = self.shared.with_task(&mut self.later, |state| {
            state.conn.start_confirm_timeouts(now);
            // Wakes futures even if more input is waiting. Otherwise they could sleep until their deadlines.
            let has_more_to_wake = state.wake_awaited();
            if state.conn.closed().is_some() {
                return Next::Round;
            }
            let next_deadline = |state: &State| {
                let deadlines = [state.poll_timeout(), broken_until];
                deadlines.into_iter().flatten().min()
            };
            let is_due = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
            let deadline = next_deadline(state);
            if is_due(deadline) {
                // Timeouts are handled only after the pending input is read. A due heartbeat is sent at once, because
                // the input may never end.
                state.conn.send_heartbeat(now);
                return match is_due(next_deadline(state)) {
                    true => Next::Overdue,
                    false => Next::Round,
                };
            }
            let may_go_on = match reading {
                Reading::Drained => false,
                Reading::MayGoOn => true,
                // Since the pause, the program may have taken deliveries, or the unsent replies may have been written.
                Reading::Paused => state.may_read(),
            };
            // A handle may have added frames since the buffer was taken.
            let may_write = broken_until.is_none() && batch.is_empty();
            if may_go_on || has_more_to_wake || (may_write && state.conn.poll_transmit(now, batch))
            {
                return Next::Round;
            }
            state.set_asleep(waker);
            Next::Sleep(deadline)
        });
        if !had_batch && !self.batch.is_empty() {
            trace_sent(&self.batch);
        }
        if let Next::Overdue = next {
            return self.poll_overdue(cx, now, reading);
        }
        self.overdue = None;
        match next {
            Next::Sleep(deadline) => self.timer.poll(cx, deadline, now),
            Next::Round | Next::Overdue => Poll::Ready(()),
        }
    }

    /// A deadline has passed. Reads the pending input before handling the timeout, because that input may have arrived
    /// in time. On a busy runtime the socket may not have been polled for some time. Yielding makes the runtime poll
    /// it.
    #[cold]
    fn poll_overdue(&mut self, cx: &mut Context<'_>, now: Instant, reading: Reading) -> Poll<()> {
        match (self.overdue, reading) {
            (None, _) => {
                self.overdue = Some(MAX_OVERDUE_BYTES);
                return pin!(tokio::task::yield_now()).poll(cx);
            }
            (Some(1..), Reading::MayGoOn) => return Poll::Ready(()),
            (Some(_), Reading::MayGoOn | Reading::Drained | Reading::Paused) => self.overdue = None,
        }
        if let Some(broken) = self.broken.take_if(|broken| broken.until <= now) {
            self.transport_ended(CloseCause::Io(IoError::from(broken.error)));
        } else {
            let handle_timeout = |state: &mut State| state.handle_timeout(now);
            self.shared.with_task(&mut self.later, handle_timeout);
        }
        Poll::Ready(())
    }

    /// Reads until the transport has no more input, at most [`READS`] times.
    fn read_some(&mut self, cx: &mut Context<'_>, now: Instant) -> Reading {
        for _ in 0..READS {
            if !self.shared.look(State::may_read) {
                return Reading::Paused;
            }
            if !self.read(cx, now) {
                return Reading::Drained;
            }
            if self.read_in_turn >= READ_IN_A_TURN {
                break;
            }
        }
        Reading::MayGoOn
    }
}

/// What to do after a round.
enum Next {
    Round,
    /// A deadline has passed.
    Overdue,
    Sleep(Option<Instant>),
}

/// Why [`Task::read_some`] stopped.
enum Reading {
    /// The transport has no more input, and will wake the task.
    Drained,
    /// The transport may have more input.
    MayGoOn,
    /// A consumer's buffer is full, or too many replies to the peer are unsent.
    Paused,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Future for Task<T> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let now = tokio::time::Instant::now().into_std();
        this.read_in_turn = 0;
        for _ in 0..ROUNDS {
            if this.linger_until.is_none()
                && this.shared.look(|state| state.conn.closed().is_some())
                && this.start_linger(cx, now).is_ready()
            {
                return Poll::Ready(());
            }
            let round = match this.linger_until {
                Some(until) => return this.poll_linger(cx, now, until),
                None => this.poll_round(cx, now),
            };
            if round.is_pending() {
                return Poll::Pending;
            }
            if this.read_in_turn >= READ_IN_A_TURN {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Wakes all futures that still wait when the task ends or its runtime shuts down.
impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        let written = self.written;
        let closed = self.shared.with_task(&mut self.later, |state| {
            state
                .conn
                .handle_transport_end(written, CloseCause::Abandoned);
            state.conn.closed().cloned()
        });
        let abandoned = || Arc::new(Closed::by_transport(CloseCause::Abandoned));
        self.shared.end(closed.unwrap_or_else(abandoned));
    }
}

/// A timer that is reset only if it would fire too late. Most deadlines are extended before they pass.
struct Timer {
    sleep: Pin<Box<Sleep>>,
    armed: Option<Instant>,
}

impl Timer {
    fn new() -> Self {
        Timer {
            sleep: Box::pin(tokio::time::sleep(Duration::ZERO)),
            armed: None,
        }
    }

    /// Returns `Ready` at `deadline`, or sooner if the timer is still set to an earlier deadline.
    fn poll(&mut self, cx: &mut Context<'_>, deadline: Option<Instant>, now: Instant) -> Poll<()> {
        let Some(deadline) = deadline else {
            return Poll::Pending;
        };
        if deadline <= now {
            return Poll::Ready(());
        }
        if self
            .armed
            .is_none_or(|armed| armed > deadline || armed <= now)
        {
            self.armed = Some(deadline);
            self.sleep.as_mut().reset(deadline.into());
        }
        match self.sleep.as_mut().poll(cx) {
            Poll::Ready(()) => {
                self.armed = None;
                Poll::Ready(())
            }
            Poll::Pending => Poll::Pending,
        }
    }
}
