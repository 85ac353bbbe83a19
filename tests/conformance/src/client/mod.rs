//! The suite for clients. It plays the server on loopback, and drives the client through an adapter: a program that takes
//! calls, and reports what the application sees, as docs/writing-an-adapter.md describes.
//!
//! Each module uses only those after it: `checks`, `check`, `steps`, `session`, and then its two sides, `application` with `adapter`,
//! and `server` with `frames`.

mod adapter;
mod application;
mod check;
mod checks;
pub(crate) mod command;
mod frames;
mod server;
mod session;
mod steps;
mod stop;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::ffi::OsString;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use amqp_codec::observer::Breach;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::judge::check::{Check, Level};
use crate::judge::profile::Profile;
use crate::judge::report::{Breaches, CheckResult};
use crate::judge::status::{INTERRUPTED, PANIC};
use crate::wire::failure::{Failure, TIMEOUT};
use crate::wire::transcript::Transcript;

pub(crate) use check::ClientCheck;
pub(crate) use checks::{all, rules};
use session::Session;
use stop::Stop;

/// What is found of a check in which the adapter did not keep to the dialogue.
const MISTAKE: &str = "a mistake of the adapter";

/// One run of the suite.
pub(crate) struct Run<'a> {
    /// The adapter, with its arguments.
    pub(crate) command: &'a [OsString],
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) jobs: usize,
    pub(crate) timeout_factor: f64,
    /// Once set, the checks end as not run.
    pub(crate) interrupted: &'a Cell<bool>,
    /// How many adapters may be starting. Many runtimes that start at once would starve the checks that are under way.
    pub(crate) starting: Semaphore,
}

impl Run<'_> {
    /// The name of the client, if the adapter starts and connects. Otherwise what went wrong, with the transcript.
    pub(crate) async fn preflight(&self) -> Result<String, String> {
        let transcript = Transcript::new();
        let named = self.attempt(&transcript, async |session| {
            session.connect().await?;
            Ok(session.application.client.clone())
        });
        named.await.map_err(|stop| format!("{stop}\n{transcript}"))
    }

    /// The results, in the order of the checks, and then the observer's. `done` is told of each
    /// check when it ends.
    pub(crate) async fn all(
        &self,
        checks: &[ClientCheck],
        done: impl Fn(&CheckResult),
    ) -> Vec<CheckResult> {
        let mut checks: Vec<(usize, &ClientCheck)> = checks.iter().enumerate().collect();
        // Those that take long begin first: the others run while they wait.
        checks.sort_by_key(|(_, check)| Reverse(check.rule.deadline));
        let breaches: RefCell<Breaches> = RefCell::default();
        let results = stream::iter(checks)
            .map(|(order, check)| self.one(order, check, &breaches))
            .buffer_unordered(self.jobs);
        let mut results: Vec<CheckResult> = results.inspect(done).collect().await;
        results.sort_by_key(|result| result.order);
        results.extend(breaches.take().into_results(results.len()));
        results
    }

    async fn one(
        &self,
        order: usize,
        check: &ClientCheck,
        breaches: &RefCell<Breaches>,
    ) -> CheckResult {
        let (transcript, began) = (Transcript::new(), Instant::now());
        // Heartbeat intervals do not shrink with the factor.
        let deadline = check.rule.deadline.mul_f64(self.timeout_factor.max(1.0));
        let mut broken: Vec<Breach> = Vec::new();
        let played = self.attempt(&transcript, async |session| {
            let late = || Failure::new(format_args!("an end within {deadline:?}"), TIMEOUT);
            let played = timeout(deadline, check.play(session)).await;
            broken.append(&mut session.server.watch.breaches);
            played.map_err(|_| late())??;
            Ok(session.observed.take())
        });
        let interrupted = async {
            while !self.interrupted.get() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        let played = tokio::select! {
            biased;
            () = interrupted => return CheckResult::not_run(order, &check.rule, INTERRUPTED),
            played = played => played,
        };
        let result = CheckResult {
            seconds: began.elapsed().as_secs_f64(),
            transcript: transcript.to_string(),
            ..self.judge(order, &check.rule, played)
        };
        if check.rule.level != Level::Silent {
            breaches
                .borrow_mut()
                .add(&broken, &result, self.profile, |_| true);
        }
        result
    }

    /// Each attempt has a process of the adapter and a port to itself.
    async fn attempt<T>(
        &self,
        transcript: &Transcript,
        play: impl AsyncFnOnce(&mut Session<'_>) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let turn = self.starting.acquire().await;
        let mut session = Session::start(self.command, transcript, self.timeout_factor).await?;
        drop(turn);
        let played = AssertUnwindSafe(play(&mut session)).catch_unwind().await;
        played.unwrap_or_else(|_| Err(Failure::new("a check without faults", PANIC).into()))
    }

    fn judge(
        &self,
        order: usize,
        check: &Check,
        played: Result<Option<String>, Stop>,
    ) -> CheckResult {
        let (failure, observed) = match played {
            Ok(observed) => (None, observed),
            // The server has broken the rules itself, so nothing that follows is held against the client.
            Err(Stop::Failed(failure)) if check.level == Level::Silent => {
                (None, Some(failure.found))
            }
            Err(Stop::Failed(failure)) => (Some(failure), None),
            Err(stop @ Stop::Unsupported(_)) => {
                return CheckResult::unsupported(order, check, &stop.to_string());
            }
            Err(stop @ Stop::Busy) => return CheckResult::not_run(order, check, &stop.to_string()),
            Err(Stop::Mistake(what)) => {
                return CheckResult {
                    expected: Some(
                        "an adapter that keeps to docs/writing-an-adapter.md".to_owned(),
                    ),
                    detail: Some(what),
                    ..CheckResult::not_run(order, check, MISTAKE)
                };
            }
        };
        let mut result = CheckResult::judge(order, check, failure, observed, self.profile);
        // A client that lacks an extension says so. One that offers it has to get it right.
        result.count_extension();
        result
    }
}
