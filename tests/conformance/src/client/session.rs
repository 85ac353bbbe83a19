//! One check's two sides, the application and the server, and the waiting that keeps both going.

use std::ffi::OsString;
use std::fmt::Display;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep_until, timeout};

use super::adapter::Adapter;
use super::application::{Application, Call, Seen, mistake};
use super::server::Server;
use super::stop::Stop;
use crate::wire::event::SILENCE;
use crate::wire::failure::Failure;
use crate::wire::transcript::Transcript;

/// How long a client may take for what it can do at once.
const PATIENCE: Duration = Duration::from_secs(10);
/// Waiting is counted in steps of this, however late they end. So time that the suite has spent on other checks is not
/// held against a client.
const STEP: Duration = Duration::from_millis(50);
/// How long an adapter may take to start.
const START: Duration = Duration::from_secs(30);
/// What is found when the adapter's process ends during a check.
const CRASH: &str = "a crash";

/// What a check of a client is given.
pub(crate) struct Session<'a> {
    pub(super) application: Application,
    pub(super) server: Server<'a>,
    /// What the client did, where nothing is right or wrong.
    pub(super) observed: Option<String>,
    pub(super) patience: Duration,
    adapter: Adapter<'a>,
}

impl<'a> Session<'a> {
    /// Starts the adapter, and waits until it is ready.
    pub(super) async fn start(
        command: &[OsString],
        transcript: &'a Transcript,
        factor: f64,
    ) -> Result<Self, Stop> {
        let (patience, start) = (PATIENCE.mul_f64(factor), START.mul_f64(factor));
        let server = Server::listen(transcript, patience).await?;
        let mut adapter = Adapter::start(command, transcript)
            .map_err(|error| mistake(format_args!("it cannot be started: {error}")))?;
        let application = match timeout(start, adapter.next()).await {
            Ok(Some(line)) => Application::ready(&line)?,
            Ok(None) => {
                return Err(mistake(format_args!(
                    "{} before the event `ready`",
                    adapter.ending().await
                )));
            }
            Err(_) => {
                return Err(mistake(format_args!(
                    "no event `ready` within {start:?}; is the line flushed?"
                )));
            }
        };
        Ok(Self {
            application,
            server,
            observed: None,
            patience,
            adapter,
        })
    }

    /// Starts a call, and does not wait for it.
    pub(super) fn call(&mut self, name: &'static str, fields: Value) -> Result<Call, Stop> {
        let (call, line) = self.application.call(name, fields)?;
        self.adapter.send(&line);
        Ok(call)
    }

    /// Waits for what `look` finds; it is a failure if that does not come.
    pub(super) async fn until<T>(
        &mut self,
        expected: impl Display,
        look: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, Stop> {
        self.until_within(self.patience, expected, look).await
    }

    pub(super) async fn until_within<T>(
        &mut self,
        time: Duration,
        expected: impl Display,
        look: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, Stop> {
        let found = self.watch(time, look).await?;
        let is_closed = self
            .application
            .events
            .contains(&Seen::Closed { channel: None });
        let detail = match is_closed || self.server.has_ended() {
            true => format!("nothing for {time:?}, and the connection has ended"),
            false => format!(
                "nothing for {time:?}. Does the adapter keep the client running between calls? On a slow machine, raise --timeout-factor"
            ),
        };
        found.ok_or_else(|| Failure::new(expected, SILENCE).detail(detail).into())
    }

    /// From now on, waits three times as long. No rule says how soon a client must notice an ending, and some leave that to
    /// a timeout.
    pub(super) fn allow_for_timeouts(&mut self) {
        self.patience *= 3;
    }

    /// Lets both sides run for this long.
    pub(super) async fn idle(&mut self, time: Duration) -> Result<(), Stop> {
        self.watch(time, |_| None::<()>).await.map(drop)
    }

    /// Lets both sides run until `look` finds something, or the time is over.
    pub(super) async fn watch<T>(
        &mut self,
        time: Duration,
        mut look: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<Option<T>, Stop> {
        let (mut waited, mut step) = (Duration::ZERO, Instant::now() + STEP);
        loop {
            if let Some(found) = look(self) {
                return Ok(Some(found));
            }
            if waited >= time {
                return Ok(None);
            }
            tokio::select! {
                () = sleep_until(step) => (waited, step) = (waited + STEP, Instant::now() + STEP),
                happened = self.server.next() => self.server.handle(happened).await?,
                line = self.adapter.next() => match line {
                    Some(line) if line.len() <= 2 && line.trim_ascii().is_empty() => {}
                    Some(line) => self.application.hear(&line)?,
                    None => {
                        let failure = Failure::new("an application that goes on", CRASH);
                        return Err(failure.detail(self.adapter.ending().await).into());
                    }
                },
            }
        }
    }
}
