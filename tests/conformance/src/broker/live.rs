//! The broker that the conversations share, and its restarts.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use amqp_codec::{queue, table};
use tokio::sync::{Mutex, RwLock, RwLockReadGuard};
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::broker::context::Context;
use crate::broker::control::Control;
use crate::broker::leftovers::{Leftovers, delete};
use crate::broker::policy::{self, Demand};
use crate::broker::preflight;
use crate::wire::connection::{Connection, Login};
use crate::wire::incident::Lost;
use crate::wire::shorthand::short;
use crate::wire::stream::Stream;
use crate::wire::target::Target;
use crate::wire::transport::Chop;
use crate::wire::transport::record::Leftover;

/// How long a broker may be silent when it owes something.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// How long a broker may take to start, after the command has returned.
const START_UP: Duration = Duration::from_secs(60);
/// A busy broker must not be given up, so it has so many times as long to answer as in the suite.
const BUSY_FACTOR: f64 = 3.0;
/// More than a cluster has.
const NODES_MAX: i32 = 99;

/// Why a conversation has no verdict.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Outage {
    #[error("a connection could not be made: {0}")]
    NoConnection(io::ErrorKind),
    // Its output is not captured: the broker would inherit the pipe, and outlive its reader.
    #[error(
        "the command of --restart failed: {0}; to see its output, begin it with `exec >>restart.log 2>&1;`"
    )]
    NotRestarted(String),
    #[error("the command of --restart did not kill the broker: a connection has stayed open")]
    NotKilled,
    #[error("the broker did not come back after a restart")]
    NotBack,
    #[error("{0}")]
    Lost(Lost),
    #[error("a limit of the broker stops the run ({0}); a lower --jobs needs less")]
    Limit(String),
    #[error("the broker has an alarm")]
    Alarm,
}

/// While a conversation holds this, the broker is not restarted. It tells how the last restart went.
pub(crate) type Lease<'a> = RwLockReadGuard<'a, Result<(), Outage>>;

pub(crate) struct Broker<'a> {
    pub(crate) target: &'a Target,
    timeout_factor: f64,
    restart: Option<Control>,
    state: RwLock<Result<(), Outage>>,
    /// At first it could declare, publish and get. So it is lost once it cannot.
    has_served: bool,
    /// Once this is set, nothing waits for the broker any more, except the last clean-up.
    loss: Cell<Option<Lost>>,
    /// Held during a check, so that all who have waited in vain share its result.
    checking: Mutex<()>,
    pub(crate) restarts: Cell<u64>,
    /// What a clean-up has failed to delete.
    leftovers: Leftovers,
    /// What the names of all conversations begin with.
    pub(crate) prefix: String,
}

impl<'a> Broker<'a> {
    pub(crate) async fn new(
        target: &'a Target,
        timeout_factor: f64,
        restart: Option<Control>,
    ) -> Self {
        Self {
            target,
            timeout_factor,
            restart,
            state: RwLock::new(Ok(())),
            has_served: preflight::lost(target, timeout_factor, true)
                .await
                .is_none(),
            loss: Cell::new(None),
            checking: Mutex::new(()),
            restarts: Cell::new(0),
            leftovers: Leftovers::default(),
            prefix: "fuzz.".into(),
        }
    }

    /// What the names of one conversation begin with.
    pub(crate) fn new_prefix(&self) -> String {
        format!("{}{:08x}", self.prefix, rand::random::<u32>())
    }

    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time.mul_f64(self.timeout_factor)
    }

    /// A broker that an earlier conversation has crashed or hung is started again, if that is possible.
    pub(crate) async fn lease(&self) -> Result<Lease<'_>, Outage> {
        let lease: Lease<'_> = self.state.read().await;
        match self.loss() {
            Some(lost) => Err(Outage::Lost(lost)),
            None if self.target.alarm.is_raised() => Err(Outage::Alarm),
            None if self.restart.is_some() && self.is_lost().await => self.restart(lease).await,
            None => Ok(lease),
        }
    }

    /// Finds out whether the broker is lost for good. One that can be restarted never is.
    ///
    /// This also finds an alarm. A conversation is not told of one: its login lacks the capability.
    pub(crate) async fn check(&self) {
        if self.restart.is_some() {
            self.is_lost().await;
            return;
        }

        let _checking = self.checking.lock().await;
        if self.loss().is_none() {
            let factor = BUSY_FACTOR * self.timeout_factor;
            self.loss
                .set(preflight::lost(self.target, factor, self.has_served).await);
        }
    }

    /// How the broker was lost, if a [`check`](Self::check) has found that.
    pub(crate) fn loss(&self) -> Option<Lost> {
        self.loss.get()
    }

    /// Waits until each other conversation has ended or asks for the same. One restart serves all.
    pub(crate) async fn restart(&self, lease: Lease<'_>) -> Result<Lease<'_>, Outage> {
        let before: u64 = self.restarts.get();
        drop(lease);
        let mut state = self.state.write().await;
        if state.is_ok() && self.restarts.get() == before {
            *state = self.run_command().await;
        }
        drop(state);
        let lease: Lease<'_> = self.state.read().await;
        lease.clone().map(|()| lease)
    }

    async fn run_command(&self) -> Result<(), Outage> {
        if let Some(restart) = &self.restart {
            let vhost = self.target.vhost.to_string_lossy();
            restart
                .ask("restart", &vhost)
                .await
                .map_err(Outage::NotRestarted)?;
            self.restarts.set(self.restarts.get() + 1);
        }
        let coming_back = async {
            while self.is_lost().await {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(self.scaled(START_UP), coming_back)
            .await
            .map_err(|_| Outage::NotBack)
    }

    async fn is_lost(&self) -> bool {
        preflight::lost(self.target, self.timeout_factor, self.has_served)
            .await
            .is_some()
    }

    pub(crate) async fn connect(&self) -> io::Result<Stream> {
        timeout(self.scaled(PATIENCE), self.target.connect()).await?
    }

    /// A connection after the handshake.
    pub(crate) async fn open(&self) -> Result<Connection, Failure> {
        self.open_as(&Login::of(self.target)).await
    }

    pub(crate) async fn open_as(&self, login: &Login) -> Result<Connection, Failure> {
        let context: Context = preflight::context(self.target, self.timeout_factor, Chop::Nothing);
        let mut connection: Connection = context.connect().await?;
        connection.set_patience(self.scaled(PATIENCE));
        connection.handshake(login).await?;
        Ok(connection)
    }

    fn context_of_probe(&self) -> Context {
        let context = preflight::context(self.target, self.timeout_factor, Chop::Nothing);
        context.without_forwarding(&self.prefix)
    }

    /// Does some work on channel 1 of a new connection. `None` means that it came to no result.
    pub(crate) async fn on_channel<T>(
        &self,
        work: impl AsyncFnOnce(&mut Connection) -> Result<T, Failure>,
    ) -> Option<T> {
        if self.loss().is_some() {
            return None;
        }

        let context = self.context_of_probe();
        let patience: Duration = self.scaled(PATIENCE);
        let mut connection: Connection = timeout(patience, context.connect()).await.ok()?.ok()?;
        connection.set_patience(patience);
        let working = async {
            connection.handshake(&context.login()).await?;
            connection.open_channel(1).await?;
            work(&mut connection).await
        };
        let result: Result<T, Failure> = timeout(3 * patience, working).await.ok()?;
        let _ = timeout(patience / 10, connection.close()).await;
        result.ok()
    }

    /// `None` means that the broker has not answered each deletion.
    pub(crate) async fn clean_up(&self, leftovers: &[Leftover]) -> Option<()> {
        if leftovers.is_empty() {
            return Some(());
        }

        self.leftovers.add(leftovers);
        let delete_all = async |connection: &mut Connection| {
            for leftover in leftovers {
                match delete(connection, leftover).await {
                    Ok(()) => self.leftovers.remove(leftover),
                    Err(failure) if failure.may_be_the_end() => return Err(failure),
                    Err(_) => {}
                }
            }
            Ok(())
        };
        self.on_channel(delete_all).await
    }

    /// On RabbitMQ, declares a quorum queue with a member on each node. It stays until the sweep.
    ///
    /// If quorum queues come and go at once on a cluster node that has no other, RabbitMQ can
    /// damage that node's list of them, and then refuses new ones there.
    pub(crate) async fn keep_a_quorum_queue(&self) {
        let declare = queue::Declare {
            queue: short(&format!("{}.anchor", self.new_prefix())),
            durable: true,
            arguments: table! { "x-queue-type" => "quorum", "x-quorum-initial-group-size" => NODES_MAX },
            ..Default::default()
        };

        let declare_on_rabbitmq = async |connection: &mut Connection| {
            if connection.is_to_rabbitmq() {
                self.leftovers
                    .add(&[Leftover::Queue(declare.queue.clone())]);
                connection.call::<queue::DeclareOk>(1, declare).await?;
            }
            Ok(())
        };
        // If it is refused, the run's own quorum queues will be too.
        self.on_channel(declare_on_rabbitmq).await;
    }

    /// A sentence for each limit that a queue of a conversation would have.
    pub(crate) async fn queue_limits(&self) -> Vec<String> {
        let context = self.context_of_probe();
        policy::limits(&context, &self.new_prefix(), Demand::USUAL, &self.leftovers).await
    }

    /// Says so if a policy of RabbitMQ gives the dead letters of this type of queue another key.
    pub(crate) async fn dead_letter_policy(&self, queue_type: &str) -> Option<String> {
        let name = short(&self.new_prefix());
        let probe = async |connection: &mut Connection| {
            if !connection.is_to_rabbitmq() {
                return Ok(None);
            }
            let key = policy::dead_letter_key(connection, &name, queue_type).await;
            Ok(Some(key.ok()))
        };
        let key = self.on_channel(probe).await.flatten()?;
        let declared = [
            Leftover::Queue(name.clone()),
            Leftover::Exchange(name.clone()),
        ];
        self.clean_up(&declared).await;

        let key = key.filter(|key| *key != name)?;
        Some(format!("a policy sets dead-letter-routing-key to {key:?}"))
    }

    /// Tries once more to delete what the clean-ups have left.
    pub(crate) async fn sweep(&self) {
        let context: Context = preflight::context(self.target, self.timeout_factor, Chop::Nothing);
        self.leftovers.sweep(&context, |_| true).await;
    }

    /// The lines that name what could not be deleted.
    pub(crate) fn warning(&self) -> Option<String> {
        self.leftovers.warning(&self.prefix)
    }
}
