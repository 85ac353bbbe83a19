//! The background task that does the I/O of a connection.
//!
//! In each *round*, the task writes, reads and handles deadlines. A *turn* is one poll of the task, and consists of one
//! or more rounds.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::Sleep;

use super::gather::Gather;
use super::handover::{Handover, WokenBy, spend_budget};
use super::later::Later;
use super::state::{Shared, State};
use crate::error::{CloseCause, Closed, IoError};
use crate::proto::unwritten::moves_messages;
use crate::proto::{Authenticator, Batch, Input, trace_received, trace_sent};

/// The initial and the largest size of a read. The size doubles after each read that filled the buffer.
const READ_SIZES: (usize, usize) = (4 * 1024, 128 * 1024);
/// The largest number of slices in one write. A body of 4 KiB or more takes two, so a full outgoing
/// buffer of the default size needs only one write.
const MAX_WRITE_SLICES: usize = 256;
/// The number of frames or complete deliveries that are handled before the lock is released.
const FRAMES_PER_LOCK: usize = 128;
/// The maximum number of reads before the task writes again.
const READS_PER_ROUND: usize = 4;
/// The maximum number of rounds before the task yields to other tasks.
const ROUNDS_PER_TURN: usize = 4;
/// The task yields once it has read this many bytes. The limit is small, so that deliveries are still in the CPU cache
/// when consumers receive them. A small limit also keeps the heap from growing and shrinking in every turn.
const READ_BYTES_PER_TURN: usize = 64 * 1024;
/// How long shutting down the stream may take. After the connection has ended, its last frames are
/// written and the stream is closed within this time, even if a blocked broker does not read.
/// After a failed write, the task reads for this long, because a broker may have sent its reason
/// in connection.close before it closed the socket.
const LINGER: Duration = Duration::from_secs(1);
/// After a deadline has passed, at most this many bytes are read before the timeout is handled. The limit is larger
/// than a socket's receive buffer, so the task reads all input that arrived in time.
const MAX_OVERDUE_BYTES: usize = 8 << 20;

/// Moves bytes between the transport and the state, and handles deadlines, until the connection has ended.
pub(super) struct Task<T> {
    shared: Arc<Shared>,
    transport: T,
    input: Input,
    authenticator: Authenticator,
    read_size: usize,
    /// The bytes of the current turn's reads that filled the buffer. After a shorter read the task
    /// usually sleeps, and a yield would only wake another thread.
    read_in_turn: usize,
    batch: Batch,
    gather: Gather,
    handover: Handover,
    /// A scratch buffer for work that runs after the state is unlocked. It is kept to reuse its allocation.
    later: Later,
    /// The total number of bytes that the transport has accepted.
    written: u64,
    /// Whether the transport may still buffer written bytes, such as an incomplete TLS record.
    unflushed: bool,
    write_failure: Option<WriteFailure>,
    /// The number of bytes that may still be read before a timeout is handled. `None` unless a deadline has passed.
    overdue_bytes_left: Option<usize>,
    timer: Timer,
    /// The deadline for writing the last frames. `None` until the connection has ended.
    linger_until: Option<Instant>,
}

/// The record of a failed write. The task keeps reading after the failure, because the peer's last frames may explain
/// it. Reading stops at the end of the stream, or at the deadline `until`.
struct WriteFailure {
    error: io::Error,
    until: Instant,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Task<T> {
    pub(super) fn new(shared: Arc<Shared>, transport: T, authenticator: Authenticator) -> Self {
        let input = shared.read(|state| Input::new(state.conn.limits()));
        Task {
            shared,
            transport,
            input,
            authenticator,
            read_size: READ_SIZES.0,
            read_in_turn: 0,
            batch: Batch::new(),
            gather: Gather::default(),
            handover: Handover::default(),
            later: Later::default(),
            written: 0,
            unflushed: false,
            write_failure: None,
            overdue_bytes_left: None,
            timer: Timer::new(),
            linger_until: None,
        }
    }

    /// Writes as much outgoing data as the transport accepts. Returns whether any bytes were written.
    ///
    /// Each call writes at most one batch. Otherwise, tasks that keep publishing could prevent this task from reading.
    fn write(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if self.write_failure.is_some() || (self.batch.is_empty() && !self.next_batch(now)) {
            return false;
        }
        let mut progress = false;
        while !self.batch.is_empty() && self.write_failure.is_none() {
            match self.poll_write(cx) {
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

    /// Offers the rest of the batch to the transport once.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let transport = Pin::new(&mut self.transport);
        let first = self.batch.chunk();
        if first.len() == self.batch.remaining() {
            // The system call for one slice is cheaper.
            return transport.poll_write(cx, first);
        }

        let mut slices = [IoSlice::new(&[]); MAX_WRITE_SLICES];
        let used = self.batch.chunks_vectored(&mut slices);
        transport.poll_write_vectored(cx, &slices[..used])
    }

    fn flush(&mut self, cx: &mut Context<'_>, now: Instant) {
        if self.unflushed && self.write_failure.is_none() {
            match Pin::new(&mut self.transport).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(error)) => self.writing_failed(error, now),
                Poll::Pending => {}
            }
        }
    }

    /// Handles a failed write. From now on the task only reads, and unsent replies to the server no
    /// longer pause that.
    #[cold]
    fn writing_failed(&mut self, error: io::Error, now: Instant) {
        let until = now + LINGER;
        self.write_failure = Some(WriteFailure { error, until });
        self.shared.with_task(&mut self.later, |state| {
            state.conn.stop_sending();
            state.make_room_for_last_frames();
        });
    }

    fn next_batch(&mut self, now: Instant) -> bool {
        let batch = &mut self.batch;
        let is_new = self.shared.with_task(&mut self.later, |state| {
            state.set_awake();
            state.burst.release();
            state.conn.poll_transmit(now, batch)
        });
        if is_new {
            trace_sent(&self.batch);
        }
        is_new
    }

    /// Reads once and handles the result. Returns `false` if the transport was not ready.
    fn read(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        self.input.reserve(self.read_size);
        let buffer = self.input.buffer();
        let spare_capacity = buffer.capacity() - buffer.len();
        let count = match pin!(self.transport.read_buf(buffer)).poll(cx) {
            Poll::Pending => return false,
            Poll::Ready(Ok(0)) => {
                self.transport_ended(CloseCause::EndOfStream);
                return true;
            }
            Poll::Ready(Ok(count)) => count,
            // TLS ended without close_notify. This is treated as an ordinary end of the stream, because the AMQP state
            // machine can detect a truncated stream itself.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.transport_ended(CloseCause::EndOfStream);
                return true;
            }
            Poll::Ready(Err(error)) => {
                self.transport_ended(CloseCause::Io(IoError::from(error)));
                return true;
            }
        };
        if count == spare_capacity {
            self.read_in_turn += count;
            self.read_size = (self.read_size * 2).min(READ_SIZES.1);
        }
        trace_received(&self.input);
        if let Some(left) = &mut self.overdue_bytes_left {
            *left = left.saturating_sub(count);
        }
        let (shared, input, later) = (&self.shared, &mut self.input, &mut self.later);
        loop {
            let (has_more_input, challenge) = shared.with_task(later, |state| {
                let has_more_input = state.conn.handle_some_input(now, input, FRAMES_PER_LOCK);
                state.burst.note_confirms(state.conn.settled_len(), now);
                (has_more_input, state.conn.take_challenge())
            });
            if let Some(challenge) = challenge {
                // The authenticator runs application code, so the state must not be locked.
                let answer = self.authenticator.answer(&challenge);
                shared.with_task(later, |state| state.conn.log_in(answer));
            }
            if !has_more_input {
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

    /// Sets the deadline for writing the last frames after the connection has ended. Returns `Ready` if the task can
    /// end immediately, because a write has failed or there are no frames to send.
    fn start_linger(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        if self.write_failure.is_none() && self.shared.read(|state| state.conn.has_final_frames()) {
            self.linger_until = Some(now + LINGER);
            return Poll::Pending;
        }
        // Sends the TLS close_notify, if that is possible without waiting.
        let _ = Pin::new(&mut self.transport).poll_shutdown(cx);
        Poll::Ready(())
    }

    /// Writes the last frames, shuts down the write side, and reads until the peer has closed its side. The reads are
    /// needed because closing a socket with unread input causes a TCP reset. A reset can discard the last frames before
    /// the peer receives them.
    fn poll_linger(&mut self, cx: &mut Context<'_>, now: Instant, until: Instant) -> Poll<()> {
        while self.write(cx, now) {}
        if self.write_failure.is_some() {
            return Poll::Ready(());
        }
        if self.batch.is_empty()
            && let Poll::Ready(result) = Pin::new(&mut self.transport).poll_shutdown(cx)
        {
            // Reports the end now, so that the program does not have to wait for the peer to close its side.
            self.report_end();
            if result.is_err() || self.poll_discard(cx).is_ready() {
                return Poll::Ready(());
            }
        }
        self.timer.poll(cx, Some(until), now)
    }

    /// Reports how the connection ended to the futures that wait for its end.
    fn report_end(&self) {
        if let Some(closed) = self.shared.read(|state| state.conn.closed().cloned()) {
            self.shared.end(closed);
        }
    }

    /// Discards input until the peer has ended the stream.
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        for _ in 0..READS_PER_ROUND {
            let buffer = self.input.buffer();
            buffer.clear();
            buffer.reserve(self.read_size);
            match pin!(self.transport.read_buf(buffer)).poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(_)) => {}
            }
        }
        // Yields so that other tasks and the timer can run, because the peer might never stop sending.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs one round of writing, reading and handling deadlines. Returns `Ready` if another round should follow.
    fn poll_round(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        self.write(cx, now);
        self.flush(cx, now);
        let reading = self.read_some(cx, now);
        let had_batch = !self.batch.is_empty();
        let (batch, waker) = (&mut self.batch, cx.waker());
        let read_deadline = self.write_failure.as_ref().map(|failure| failure.until);
        let next = self.shared.with_task(&mut self.later, |state| {
            state.turns.of_task = Some(now);
            state.conn.start_confirm_timeouts(now);
            // Wakes the futures that wait for confirms or for room to publish, even if there is more input to read.
            // Otherwise they could sleep until their deadlines.
            let has_more_to_wake = state.wake_awaited();
            if state.conn.closed().is_some() {
                return Next::Round;
            }
            let next_deadline = |state: &State| {
                let deadlines = [state.conn.poll_timeout(), read_deadline];
                deadlines.into_iter().flatten().min()
            };
            let is_due = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
            let deadline = next_deadline(state);
            if is_due(deadline) {
                // Timeouts are handled only after the pending input is read. A heartbeat that is due cannot wait that
                // long, because input may keep arriving.
                state.conn.send_heartbeat(now);
                return match is_due(next_deadline(state)) {
                    true => Next::Overdue,
                    false => Next::Round,
                };
            }
            let can_read_more = match reading {
                Reading::Drained => false,
                Reading::LimitReached => true,
                // Since the pause, the program may have taken deliveries, or the unsent replies may have been written.
                Reading::Paused => state.may_read(),
            };
            let burst_end: Option<Instant> = state.burst.deadline(now);
            // Checks for new output, because a handle may have added frames since the task took the last batch.
            let may_write = read_deadline.is_none()
                && batch.is_empty()
                && !state.burst.holds(state.conn.bytes_waiting());
            if can_read_more
                || has_more_to_wake
                || (may_write && state.conn.poll_transmit(now, batch))
            {
                return Next::Round;
            }
            state.set_asleep(waker);
            Next::Sleep(deadline.into_iter().chain(burst_end).min())
        });
        if !had_batch && !self.batch.is_empty() {
            trace_sent(&self.batch);
        }
        if let Next::Overdue = next {
            return self.poll_overdue(cx, now, reading);
        }
        self.overdue_bytes_left = None;
        match next {
            Next::Sleep(deadline) => {
                let fired: Poll<()> = self.timer.poll(cx, deadline, now);
                if fired.is_pending() {
                    self.gather.sleep();
                }
                fired
            }
            Next::Round | Next::Overdue => Poll::Ready(()),
        }
    }

    /// Handles a deadline that has passed. The timeout takes effect only after the pending input is read, because that
    /// input may have arrived in time. A busy runtime may not have polled the socket recently, so the first call yields
    /// to make the runtime poll the socket.
    #[cold]
    fn poll_overdue(&mut self, cx: &mut Context<'_>, now: Instant, reading: Reading) -> Poll<()> {
        match (self.overdue_bytes_left, reading) {
            (None, _) => {
                self.overdue_bytes_left = Some(MAX_OVERDUE_BYTES);
                return pin!(tokio::task::yield_now()).poll(cx);
            }
            (Some(1..), Reading::LimitReached) => return Poll::Ready(()),
            (Some(_), Reading::LimitReached | Reading::Drained | Reading::Paused) => {
                self.overdue_bytes_left = None;
            }
        }
        if let Some(write_failure) = self.write_failure.take_if(|failure| failure.until <= now) {
            self.transport_ended(CloseCause::Io(IoError::from(write_failure.error)));
        } else {
            let handle_timeout = |state: &mut State| state.handle_timeout(now);
            self.shared.with_task(&mut self.later, handle_timeout);
        }
        Poll::Ready(())
    }

    /// Reads until the transport has no more input, at most [`READS_PER_ROUND`] times.
    fn read_some(&mut self, cx: &mut Context<'_>, now: Instant) -> Reading {
        for _ in 0..READS_PER_ROUND {
            if !self.shared.read(State::may_read) {
                return Reading::Paused;
            }
            if !self.read(cx, now) {
                return Reading::Drained;
            }
            if self.read_in_turn >= READ_BYTES_PER_TURN {
                break;
            }
        }
        Reading::LimitReached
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
    LimitReached,
    /// A consumer's buffer is full, or too many replies to the peer are unsent.
    Paused,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Future for Task<T> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let woken_by = this.shared.read(State::woken_by);
        if this.gather.should_yield(woken_by != WokenBy::Runtime) {
            // The next turn sees from this whether a handle has added more.
            let listen = |state: &mut State| state.set_asleep(cx.waker());
            this.shared.with_task(&mut this.later, listen);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let now = tokio::time::Instant::now().into_std();
        let should_end_row = this.handover.should_end_row(woken_by);
        this.read_in_turn = 0;
        for _ in 0..ROUNDS_PER_TURN {
            if this.linger_until.is_none()
                && this.shared.read(|state| state.conn.closed().is_some())
                && this.start_linger(cx, now).is_ready()
            {
                return Poll::Ready(());
            }
            let round = match this.linger_until {
                Some(until) => return this.poll_linger(cx, now, until),
                None => this.poll_round(cx, now),
            };
            if round.is_pending() {
                if should_end_row && this.batch.is_empty() {
                    spend_budget();
                }
                return Poll::Pending;
            }
            if this.read_in_turn >= READ_BYTES_PER_TURN {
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
        let (unwritten, closed) = self.shared.with_task(&mut self.later, |state| {
            let unwritten: Batch = state.conn.take_unwritten();
            state
                .conn
                .handle_transport_end(written, CloseCause::Abandoned);
            (unwritten, state.conn.closed().cloned())
        });
        let was_writing: bool = !self.batch.is_empty() || self.unflushed;
        if moves_messages(&unwritten) || (was_writing && moves_messages(&self.batch)) {
            tracing::warn!(
                "unwritten publishes or acks were dropped with their connection: if the program \
                 is exiting, await `flush` or `close` first"
            );
        }
        let abandoned = || Arc::new(Closed::by_transport(CloseCause::Abandoned));
        self.shared.end(closed.unwrap_or_else(abandoned));
    }
}

/// A timer that is reset only if it would otherwise fire too late. This saves many resets, because most deadlines are
/// extended before they pass.
struct Timer {
    sleep: Pin<Box<Sleep>>,
    fires_at: Option<Instant>,
}

impl Timer {
    fn new() -> Self {
        Timer {
            sleep: Box::pin(tokio::time::sleep(Duration::ZERO)),
            fires_at: None,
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
            .fires_at
            .is_none_or(|fires_at| fires_at > deadline || fires_at <= now)
        {
            self.fires_at = Some(deadline);
            self.sleep.as_mut().reset(deadline.into());
        }
        match self.sleep.as_mut().poll(cx) {
            Poll::Ready(()) => {
                self.fires_at = None;
                Poll::Ready(())
            }
            Poll::Pending => Poll::Pending,
        }
    }
}
