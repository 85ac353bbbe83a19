//! One generated conversation on sockets, and the clean-up after it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::Method;
use amqp_codec::conversation::{Action, Checked, Failure, Violation, Workload};
use tokio::time::timeout;

use super::case::Case;
use super::sockets::Sockets;
use crate::broker::live::{Broker, Lease, Outage, PATIENCE};
use crate::wire::forwarding::Overrides;
use crate::wire::limit;
use crate::wire::transport::record::Leftover;

/// How long a conversation may take between restarts, with a broker that is never silent.
const DEADLINE: Duration = Duration::from_secs(120);

/// All that decides what the client does.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) case: Case,
    pub(crate) violation: Option<Violation>,
}

pub(super) struct Played {
    pub(super) verdict: Result<Option<Violation>, Failure>,
    pub(super) checked: Checked,
    /// The client has given up waiting.
    pub(super) timed_out: bool,
}

pub(super) async fn play(
    script: &Script,
    broker: &Broker<'_>,
    patience: Duration,
) -> Result<Played, Outage> {
    let mut workload = Workload::with_only(&script.case.choices, &script.case.features)
        .login(&broker.target.user, &broker.target.password)
        .virtual_host(&broker.target.vhost.to_string_lossy())
        .name_prefix(&broker.new_prefix())
        .violation(script.violation);
    if script.case.ignores_capabilities {
        workload = workload.ignore_capabilities();
    }
    let mut conversation = Conversation {
        workload,
        sockets: Sockets::new(
            Arc::clone(&broker.target.alarm),
            Overrides::new(&broker.prefix),
        ),
        actions: VecDeque::new(),
    };
    let lease: Result<Lease<'_>, Outage> = conversation.talk(broker, broker.scaled(patience)).await;
    let Conversation {
        mut workload,
        mut sockets,
        ..
    } = conversation;

    let timed_out: bool = !workload.is_over();
    if timed_out {
        workload.handle_silence();
        // A declaration that is still under way must not come after the clean-up.
        let shut_down = timeout(broker.scaled(PATIENCE), sockets.shut_down());
        let _ = tokio::join!(shut_down, broker.check());
    }
    drop(sockets);
    broker.clean_up(&leftovers(&workload)).await;
    if broker.target.alarm.is_raised() {
        return Err(Outage::Alarm);
    }
    if let Err(failure) = workload.verdict()
        && let Some(text) = limit::reached_in(&failure.to_string())
    {
        return Err(Outage::Limit(text.to_owned()));
    }
    lease.map(|_| Played {
        verdict: workload.verdict(),
        checked: workload.checked(),
        timed_out,
    })
}

struct Conversation {
    workload: Workload,
    sockets: Sockets,
    actions: VecDeque<Action>,
}

impl Conversation {
    /// Goes on until the conversation is over, or the broker neither reads nor writes for too long.
    async fn talk<'a>(
        &mut self,
        broker: &'a Broker<'_>,
        patience: Duration,
    ) -> Result<Lease<'a>, Outage> {
        let mut lease: Lease<'a> = broker.lease().await?;
        let mut began = Instant::now();
        // After a restart, the workload connects once all its old connections have ended.
        let mut is_restarting: bool = false;
        while began.elapsed() < broker.scaled(DEADLINE) && !broker.target.alarm.is_raised() {
            self.act();
            match self.actions.pop_front() {
                Some(Action::Connect(connection)) => match broker.connect().await {
                    Ok(stream) => {
                        self.sockets.add(connection, stream);
                        is_restarting = false;
                    }
                    Err(error) if connection == 0 => {
                        return Err(Outage::NoConnection(error.kind()));
                    }
                    // This conversation may have crashed the broker.
                    Err(_) => self.workload.handle_end_of_stream(connection),
                },
                Some(Action::Restart) => {
                    lease = tokio::select! {
                        biased;
                        never = self.listen() => match never {},
                        lease = broker.restart(lease) => lease?,
                    };
                    began = Instant::now();
                    is_restarting = true;
                }
                _ if self.workload.is_over() && !self.sockets.has_output() => break,
                _ => {
                    let transfer = self.sockets.transfer(&mut self.workload);
                    if timeout(patience, transfer).await.is_err() {
                        break;
                    }
                }
            }
        }
        match is_restarting && !self.workload.is_over() {
            true => Err(Outage::NotKilled),
            false => Ok(lease),
        }
    }

    /// Carries out the actions up to the first one that takes time.
    fn act(&mut self) {
        self.actions.extend(self.workload.take_actions());
        while let Some(action) = self.actions.front() {
            match action {
                Action::Send(connection, bytes) => self.sockets.send(*connection, bytes),
                Action::Disconnect(connection) => self.sockets.disconnect(*connection),
                Action::Connect(_) | Action::Restart => return,
            }
            self.actions.pop_front();
        }
    }

    /// Serves the connections of a broker that is about to be killed.
    async fn listen(&mut self) -> ! {
        while !self.workload.is_over() {
            self.sockets.transfer(&mut self.workload).await;
            self.act();
        }
        std::future::pending().await
    }
}

fn leftovers(workload: &Workload) -> Vec<Leftover> {
    let leftover = |delete: Method<'static>| match delete {
        Method::QueueDelete(delete) => Some(Leftover::Queue(delete.queue)),
        Method::ExchangeDelete(delete) => Some(Leftover::Exchange(delete.exchange)),
        _ => None,
    };
    workload
        .leftovers()
        .into_iter()
        .filter_map(leftover)
        .collect()
}
