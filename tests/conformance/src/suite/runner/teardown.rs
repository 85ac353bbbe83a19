//! What the runner does after a check: cancels its consumers, closes its connections, deletes its queues and exchanges.
//!
//! Each of these has a rule of its own, so that its fault is not the check's. A run learns from the first fault: it
//! does not wait again for what is not answered, and does not repeat what the broker does not survive.
//!
//! An answer that is known not to come gets a twentieth of the usual time. If the broker does not
//! survive a close, such connections stay open until the run ends. The check
//! `connection.close/with-a-consumer-on-an-exclusive-queue` runs last and alone, so a broker that
//! hangs there needs no restart.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::Duration;

use amqp_codec::basic;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Run;
use crate::broker::context::{Context, PREFIX};
use crate::broker::leftovers::{Leftovers, delete};
use crate::judge::extra_results::Action;
use crate::wire::basics::Defect;
use crate::wire::connection::{BRIEF, Connection};
use crate::wire::ending::{Ended, Ending};
use crate::wire::event::SILENCE;
use crate::wire::failure::{Failure, TIMEOUT};
use crate::wire::incident::Lost;
use crate::wire::transport::record::{Leftover, Record};
use crate::wire::transport::{Chop, Wire};

/// How long an answer may take. A whole action may take twice that.
const PATIENCE: Duration = Duration::from_secs(5);

/// What went wrong in the teardown of a check.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) action: Action,
    pub(super) failure: Failure,
    /// The broker did not survive it.
    pub(super) lost: Option<Lost>,
    /// It is a close, after a check that had left consumers.
    pub(super) consumers: bool,
}

/// The actions of a teardown that the broker is known not to answer, or not to survive.
#[derive(Debug, Default)]
pub(super) struct TeardownDefects {
    silent: RefCell<BTreeSet<Action>>,
    /// With whether the check had left consumers: the connections of other checks can still be closed.
    fatal: RefCell<BTreeSet<(Action, bool)>>,
    /// Connections that are not closed before the run ends, because the broker would not survive that.
    kept: RefCell<Vec<Wire>>,
    /// What no teardown has deleted so far.
    leftovers: Leftovers,
}

impl TeardownDefects {
    pub(super) fn record(&self, fault: &Fault) {
        if fault.lost.is_some() {
            self.fatal
                .borrow_mut()
                .insert((fault.action, fault.consumers));
        } else if is_silence(&fault.failure) {
            self.silent.borrow_mut().insert(fault.action);
        }
    }
}

impl Run {
    /// Deletes what the teardowns have left, and names on standard error what stays even so.
    pub(super) async fn sweep(&self) {
        let defects: &TeardownDefects = &self.teardown_defects;
        let is_harmless = |leftover: &Leftover| {
            let action: Action = match leftover {
                Leftover::Queue(_) => Action::DeleteQueues,
                Leftover::Exchange(_) => Action::DeleteExchanges,
            };
            !(self.defects(false).borrow().contains_key(action.basic())
                || defects.silent.borrow().contains(&action)
                || defects.fatal.borrow().contains(&(action, false)))
        };
        let record: Rc<Record> = self.record(false);
        let context: Context = self.context(&record, Chop::Nothing);
        defects.leftovers.sweep(&context, is_harmless).await;
        // They refer to the record, which would keep them open.
        record.open.take();
        if let Some(warning) = defects.leftovers.warning(&format!("{PREFIX}.{}.", self.id)) {
            let _ = write!(io::stderr(), "{warning}");
        }
    }
}

pub(super) fn is_silence(failure: &Failure) -> bool {
    [SILENCE, TIMEOUT].contains(&failure.found.as_str())
}

/// The teardown of one check.
pub(super) struct Teardown<'a> {
    run: &'a Run,
    record: &'a Rc<Record>,
    /// The broker is asked after each action whether it still serves.
    careful: bool,
    /// The check has failed. The state of its connections is unknown, so they owe no answer.
    failed: bool,
    /// The broker has left a request of the check's connections unanswered: it is not waited for again.
    stuck: bool,
    /// An action was not completed. What goes wrong after it may be a consequence.
    troubled: bool,
    consumers: bool,
}

/// What is known after the teardown.
pub(super) struct TornDown {
    /// The first one.
    pub(super) fault: Option<Fault>,
    /// With the clean-up only if that is at fault.
    pub(super) transcript: String,
    pub(super) endings: Vec<Ended>,
}

impl<'a> Teardown<'a> {
    pub(super) fn new(run: &'a Run, record: &'a Rc<Record>, failure: Option<&Failure>) -> Self {
        let consumes = |wire: &Wire| !record.usage.consumers(wire.number).is_empty();
        run.teardown_defects
            .leftovers
            .add(&record.leftovers.borrow());
        Self {
            run,
            record,
            careful: false,
            failed: failure.is_some(),
            stuck: failure.is_some_and(is_silence),
            troubled: false,
            consumers: record.open.borrow().iter().any(consumes),
        }
    }

    pub(super) fn careful(self) -> Self {
        Self {
            careful: true,
            ..self
        }
    }

    pub(super) async fn run(mut self) -> TornDown {
        let mut fault = None;
        self.take(&[Action::Cancel, Action::Close], &mut fault)
            .await;
        let (transcript, endings) = (self.record.transcript(), self.record.endings());
        let before = fault.is_some();
        self.take(&[Action::DeleteQueues, Action::DeleteExchanges], &mut fault)
            .await;
        let transcript = match fault.is_some() && !before {
            true => self.record.transcript(),
            false => transcript,
        };
        TornDown {
            fault,
            transcript,
            endings,
        }
    }

    async fn take(&mut self, actions: &[Action], fault: &mut Option<Fault>) {
        for &action in actions {
            if fault.as_ref().is_some_and(|it| it.lost.is_some()) || !self.is_due(action) {
                continue;
            }
            let failure = self.attempt(action).await;
            let lost = match self.careful {
                true => self.run.lost().await,
                false => None,
            };
            let failure = match lost {
                Some(lost) => Some(Failure::fatal(lost, failure)),
                None => failure,
            };
            if let Some(failure) = failure {
                *fault = Some(Fault {
                    action,
                    failure,
                    lost,
                    consumers: self.closes_consumers(action),
                });
            }
        }
    }

    fn closes_consumers(&self, action: Action) -> bool {
        action == Action::Close && self.consumers
    }

    fn is_due(&self, action: Action) -> bool {
        match action {
            Action::Cancel => self.consumers,
            Action::Close => !self.record.open.borrow().is_empty(),
            Action::DeleteQueues | Action::DeleteExchanges => !self.leftovers(action).is_empty(),
        }
    }

    /// Returns the failure of the action, if it is news.
    async fn attempt(&mut self, action: Action) -> Option<Failure> {
        let defects = &self.run.teardown_defects;
        let defect = self.record.usage.defect(action.basic());
        if defect == Some(Defect::Fatal)
            || defects
                .fatal
                .borrow()
                .contains(&(action, self.closes_consumers(action)))
        {
            if action == Action::Close {
                defects.kept.borrow_mut().extend(self.record.open.take());
                self.troubled = true;
            }
            return None;
        }
        let own_connections = matches!(action, Action::Cancel | Action::Close);
        let brief = defect.is_some()
            || defects.silent.borrow().contains(&action)
            || (own_connections && self.stuck);
        let done = match action {
            Action::Cancel | Action::Close => self.on_each_connection(action, brief).await,
            Action::DeleteQueues | Action::DeleteExchanges => {
                let deleted = timeout(2 * self.patience(), self.delete(action, brief)).await;
                deleted.unwrap_or_else(|_| Err(too_slow()))
            }
        };
        let failure = done.err()?;
        let news = !(brief || self.troubled || (own_connections && self.failed));
        (self.stuck, self.troubled) = (true, true);
        news.then_some(failure)
    }

    fn patience(&self) -> Duration {
        PATIENCE.mul_f64(self.run.factor())
    }

    /// Only silence is a failure here: a check may leave a close of the broker's unread.
    async fn on_each_connection(&self, action: Action, brief: bool) -> Result<(), Failure> {
        let done = join_all(self.record.open.take().into_iter().map(async |wire| {
            let number = wire.number;
            let mut connection = Connection::reopened(wire, Rc::clone(self.record));
            let patience = self.patience() / if brief { BRIEF } else { 1 };
            // The check may have set its own.
            connection.set_patience(patience);
            let act = async {
                match action {
                    Action::Cancel => cancel(&mut connection, self.record, number).await,
                    _ => connection.close_in_order().await,
                }
            };
            timeout(2 * patience, act).await.unwrap_or_else(|_| {
                if action == Action::Close {
                    self.record.ended(number, 0, Ending::NotEnded);
                }
                Err(too_slow())
            })
        }));
        let silence = done
            .await
            .into_iter()
            .filter_map(Result::err)
            .find(is_silence);
        silence.map_or(Ok(()), Err)
    }

    /// The latest first.
    fn leftovers(&self, action: Action) -> Vec<Leftover> {
        let leftovers = self.record.leftovers.borrow();
        let wanted =
            |it: &&Leftover| matches!(it, Leftover::Queue(_)) == (action == Action::DeleteQueues);
        leftovers.iter().rev().filter(wanted).cloned().collect()
    }

    /// Over a connection of its own. What could not be deleted stays in the record.
    async fn delete(&self, action: Action, brief: bool) -> Result<(), Failure> {
        let context = self.run.context(self.record, Chop::Nothing);
        let mut connection = match context.open_channel().await {
            Ok(connection) => connection,
            // It has probably failed at the same.
            Err(_) if self.failed => return Ok(()),
            Err(failure) => return Err(failure),
        };
        connection.note("clean-up");
        if brief {
            connection.set_patience(self.patience() / BRIEF);
        }
        let mut deleted = Ok(());
        for leftover in self.leftovers(action) {
            match delete(&mut connection, &leftover).await {
                Ok(()) => {
                    self.run.teardown_defects.leftovers.remove(&leftover);
                    self.record
                        .leftovers
                        .borrow_mut()
                        .retain(|it| *it != leftover);
                }
                Err(failure) => {
                    if is_silence(&failure) {
                        connection.set_patience(self.patience() / BRIEF);
                    }
                    deleted = deleted.and(Err(failure));
                }
            }
        }
        // Whether the broker answers a close is for the checks to say.
        connection.set_patience(self.patience() / BRIEF);
        let _ = connection.close().await;
        deleted
    }
}

fn too_slow() -> Failure {
    Failure::new("an answer in time", TIMEOUT)
        .detail("--timeout-factor gives a slow broker more time")
}

async fn cancel(
    connection: &mut Connection,
    record: &Record,
    number: usize,
) -> Result<(), Failure> {
    let consumers = record.usage.consumers(number);
    for (channel, consumer_tag) in consumers.clone() {
        connection
            .send(
                channel,
                basic::Cancel {
                    consumer_tag,
                    ..Default::default()
                },
            )
            .await?;
    }
    for (channel, _) in consumers {
        connection.skip_to::<basic::CancelOk>(channel).await?;
    }
    Ok(())
}
