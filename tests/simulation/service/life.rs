//! A service starts, runs its tasks, and ends.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::client::ClientEvent;
use amqp_client::{Client, ClientOptions, ConnectOptions, Limits};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::incident::{Cause, Incident, Target};
use super::ledger::{Circumstance, REACTION};
use super::plan::{Kind, READ_MAX, Role, Stay};
use super::progress::Work;
use super::stage::{Flag, Stage};
use super::user::{Service, User};
use super::{backlog, client_end, declaring, expiring, handling, publishing, reading, relaying};
use crate::random::Random;

/// A service that runs.
pub(super) struct Running {
    pub(super) user: User,
    /// The tasks that end by themselves.
    pub(super) busy: JoinSet<()>,
    /// Those that run until they are stopped.
    pub(super) lasting: JoinSet<()>,
}

fn options(stage: &Arc<Stage>, service: usize, random: &mut Random) -> ClientOptions {
    let plan = &stage.plan;
    let mut connect = ConnectOptions::new()
        .heartbeat(plan.heartbeat)
        .rpc_deadline(plan.deadline)
        .close_deadline(plan.deadline);
    if plan.version == Version::RobustMq {
        connect = connect.lenient_body_frames();
    } else {
        connect = connect.limits(Limits::default().message_bytes(READ_MAX as u64));
    }
    let (mut options, has_provider) = (ClientOptions::new(connect), random.chance(200));
    if has_provider {
        let stage = stage.clone();
        options = options.secret_provider(move || {
            let token = stage.wires().token.to_string();
            async move { Ok::<_, !>((token, Duration::from_secs(40))) }
        });
    }
    if random.chance(300) {
        options = options.separate_connections();
    }
    let stage = stage.clone();
    options.open_with(move |connect| {
        let token = stage.wires().token.to_string();
        let connect = if has_provider {
            connect
        } else {
            connect.credentials("guest", token)
        };
        client_end::open(stage.clone(), service, connect)
    })
}

/// Notes the events of a client. Ends when the client's memory is freed.
async fn listen(stage: Arc<Stage>, service: usize, mut events: broadcast::Receiver<ClientEvent>) {
    loop {
        match events.recv().await {
            Ok(ClientEvent::MessagesLost { queue, .. }) => {
                stage.note(format_args!(
                    "service {service}: messages of {queue} are lost"
                ));
                if let Some(number) = stage.queue_named(&queue.to_string()) {
                    let reports = &mut stage.ledger().queues[number].reported_losses;
                    reports.push((service, stage.now()));
                }
            }
            Ok(ClientEvent::MessageTooLarge { queue, .. }) => {
                let number: usize = stage.queue_named(&queue.to_string()).unwrap();
                stage.ledger().queues[number].reported_too_large += 1;
            }
            Ok(ClientEvent::StreamReplaced { queue, .. }) => {
                stage.note(format_args!("service {service}: {queue} is a new stream"));
                let number: usize = stage.queue_named(&queue.to_string()).unwrap();
                stage.holds(service, Circumstance::StreamReplaced(number), 0);
            }
            // Its message id can be one that the client has drawn at random.
            Ok(ClientEvent::MessageParked { queue, .. }) => {
                stage.note(format_args!("service {service}: parks one of {queue}"));
            }
            Ok(ClientEvent::Ready) => stage.note(format_args!("service {service}: ready")),
            Ok(event) if stage.is_recorded() => {
                stage.note(format_args!("service {service}: {event:?}"))
            }
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => break,
        }
    }
}

pub(super) async fn start(stage: Arc<Stage>, number: usize) -> Running {
    let mut random = Random::of(stage.seed, "service", number as u64);
    let options = options(&stage, number, &mut random);
    tokio::spawn(listen(stage.clone(), number, options.events()));
    let connected = match random.chance(500) {
        true => Client::connect(options.clone()).await.ok(),
        false => None,
    };
    let service = Service {
        number,
        stop: Flag::new(),
        closing: Flag::new(),
        tally: Mutex::default(),
    };
    let mut user = User {
        stage: stage.clone(),
        service: Arc::new(service),
        client: connected.unwrap_or_else(|| Client::start(options).unwrap()),
        random,
        queue: None,
        ready_at: 0,
    };
    declare(&mut user).await;
    let (mut busy, mut lasting) = (JoinSet::new(), JoinSet::new());
    for role in &stage.plan.services[number] {
        let mut user = user.fork();
        user.queue = role.queue();
        let tasks = match role {
            Role::Subscriber(_, Stay::Lasting)
            | Role::Worker(_, Stay::Lasting)
            | Role::Relay(_, Stay::Lasting)
            | Role::Expiring(Stay::Lasting)
            | Role::Server(Stay::Lasting) => &mut lasting,
            _ => &mut busy,
        };
        match *role {
            Role::Publisher(queue) => tasks.spawn(publishing::publisher(user, queue)),
            Role::Transaction(queue) => tasks.spawn(publishing::transactions(user, queue, 5)),
            Role::Requester => tasks.spawn(publishing::requests(user)),
            Role::Getter(queue) => tasks.spawn(reading::getter(user, queue)),
            Role::Subscriber(queue, stay) => tasks.spawn(reading::subscriber(user, queue, stay)),
            Role::Worker(queue, stay) => tasks.spawn(handling::worker(user, queue, stay)),
            Role::Relay(queue, stay) => tasks.spawn(relaying::relay(user, queue, stay)),
            Role::Feeder(queue) => tasks.spawn(relaying::feed(user, queue)),
            Role::Backlog(queue, habit) => tasks.spawn(backlog::work_off(user, queue, habit)),
            Role::Server(stay) => tasks.spawn(handling::server(user, stay)),
            Role::Declarer => tasks.spawn(declaring::declarer(user)),
            Role::Expiring(Stay::Passing) => tasks.spawn(expiring::abandons(user)),
            Role::Expiring(Stay::Lasting) => tasks.spawn(expiring::uses(user)),
        };
    }
    lasting.spawn(watch_health(user.fork()));
    Running {
        user,
        busy,
        lasting,
    }
}

/// Insists until the topology is declared. Sometimes two tasks declare it at once.
async fn declare(user: &mut User) {
    let (client, topology) = (
        user.client.clone(),
        user.stage.plan.topology(user.service.number),
    );
    loop {
        let twice = user
            .random
            .chance(300)
            .then(|| client.declare(topology.clone()));
        let twice = futures_util::future::OptionFuture::from(twice);
        let both = async { tokio::join!(client.declare(topology.clone()), twice).0 };
        let declared = user.risk("declare", Work::Start, 4, both).await;
        // This call names all queues, so a fault of any can fail it.
        user.queue = (0..user.stage.plan.queues.len()).find(|queue| {
            user.queue = Some(*queue);
            !user.is_undisturbed(user.ready_at)
        });
        if user.value("declare", declared).is_some() {
            user.queue = None;
            return;
        }
        sleep(user.random.millis(500)).await;
    }
}

/// A ready client has a consumer at the broker for each subscription, unless it is just replacing
/// one, or cannot know of its end.
async fn watch_health(user: User) {
    let (stage, service) = (user.stage.clone(), user.service.clone());
    while !service.stop.is_set() && !service.closing.is_set() {
        let reading = service.tally().reading.clone();
        if user.is_ready() {
            for (number, queue) in stage.plan.queues.iter().enumerate() {
                let (has, wants) = (
                    user.at_broker(number).consumers(),
                    reading.iter().filter(|it| **it == number),
                );
                let lately: u64 = stage.now().saturating_sub(REACTION);
                if has < wants.count()
                    && !stage.ledger().has_cancelled(service.number, number, lately)
                    && !(queue.kind == Kind::Quorum
                        && stage.ledger().keeps_cancelled(service.number, number))
                    && knows_its_consumers(&stage, service.number, number)
                {
                    stage.fault(format_args!(
                        "health is ready, but {} has {has} consumers",
                        queue.name
                    ));
                }
            }
        }
        sleep(Duration::from_millis(1300)).await;
    }
}

/// Whether the news of any consumer of this queue that has ended has reached the service.
fn knows_its_consumers(stage: &Stage, service: usize, queue: usize) -> bool {
    let now = stage.now();
    let ledger = stage.ledger();
    let is_recent = |incident: &Incident| {
        incident.target == Target::Queue(queue) && now <= incident.span.start() + REACTION
    };
    // The broker tells the consumers of a queue when such a fault begins.
    let is_told = |cause: Cause| cause.breaks_routes() || cause == Cause::UnavailableQueue;

    let mut causes = ledger.touching_service(service, Some(queue), now..=now);
    causes.all(|cause| cause == Cause::Stop || is_told(cause))
        && !ledger.incidents.iter().any(is_recent)
}

impl Running {
    pub(super) async fn stop(&mut self) {
        self.user.service.stop.set();
        while self.busy.join_next().await.is_some() || self.lasting.join_next().await.is_some() {}
    }

    pub(super) async fn close(&mut self) {
        let client = self.user.client.clone();
        self.user.service.closing.set();
        let began = self.user.stage.now();
        let service = Target::Service(self.user.service.number);
        self.user.stage.begin(Cause::Stop, service.clone());
        let is_idle: bool = self.user.service.stop.is_set() && client.metrics().unacked == 0;
        let work: Work = if is_idle { Work::Stop } else { Work::Untimed };
        // A close that is dropped can be called again.
        while self
            .user
            .risk("close", work, 2, client.close())
            .await
            .is_none()
        {}
        if Duration::from_millis(self.user.stage.now() - began) >= self.user.stage.plan.deadline {
            // Handlers that are still running have lost their deliveries.
            self.user.stage.strike(Cause::Exit, service);
        }
    }
}

/// Runs a service that begins and ends while the others are busy.
pub(super) async fn pass(stage: Arc<Stage>, number: usize) {
    let mut random = Random::of(stage.seed, "passing", number as u64);
    sleep(random.millis(stage.plan.busy / 2)).await;
    let mut running = start(stage.clone(), number).await;
    sleep(random.millis(stage.plan.busy)).await;
    match random.index(4) {
        0 => {
            // A handler that has finished may not get to its ack.
            stage.saw("service dropped");
            stage.begin(Cause::Stop, Target::Service(number));
            stage.begin(Cause::Exit, Target::Service(number));
            running.user.service.closing.set();
        }
        1 => {
            stage.saw("all handles dropped");
            running.stop().await;
        }
        2 => {
            stage.saw("closed while busy");
            running.close().await;
            running.stop().await;
        }
        _ => {
            running.stop().await;
            running.close().await;
        }
    }
}
