//! What goes wrong on purpose. The ledger learns of each fault, with its target and its span.

use std::sync::Arc;

use amqp_broker::Client;
use amqp_client::codec::{MethodId, ReplyCode};
use tokio::time::sleep;

use super::incident::{Cause, Target};
use super::plan::{Kind, Route};
use super::stage::{BY_OPERATOR, Stage, Trap};
use crate::network::Ending;
use crate::random::Random;

const TRAPPED: [MethodId; 16] = [
    MethodId::CHANNEL_OPEN,
    MethodId::CHANNEL_CLOSE,
    MethodId::CONFIRM_SELECT,
    MethodId::EXCHANGE_DECLARE,
    MethodId::QUEUE_DECLARE,
    MethodId::QUEUE_DECLARE_OK,
    MethodId::QUEUE_BIND,
    MethodId::QUEUE_BIND,
    MethodId::QUEUE_DELETE,
    MethodId::BASIC_CONSUME,
    MethodId::BASIC_CONSUME_OK,
    MethodId::BASIC_CANCEL,
    MethodId::BASIC_PUBLISH,
    MethodId::BASIC_DELIVER,
    MethodId::BASIC_ACK,
    MethodId::TX_COMMIT,
];

/// Waits for a moment while the users are busy, and plays one fault to its end.
pub(super) async fn one(stage: Arc<Stage>, mut random: Random) {
    sleep(random.millis(stage.plan.busy)).await;
    let broker = &stage.broker;
    let longest = random.pick(&[100, 3000, 20_000, 45_000]);
    let duration = random.millis(longest);
    let lasts = async |cause: Cause, target: Target, reconnects: u64| {
        stage.wires().reconnects += reconnects;
        let incident = stage.begin(cause, target);
        sleep(duration).await;
        stage.end(incident);
        stage.note(format_args!("the incident ends: {}", cause.name()));
    };
    let clients = broker.clients();
    let client = (!clients.is_empty()).then(|| clients[random.index(clients.len())].clone());
    let number = random.index(stage.plan.queues.len());
    let name = stage.plan.queues[number].name.as_str();
    let is_named = stage.plan.queues[number].kind != Kind::ServerNamed;
    // A connection has its number as its name from the login on.
    let client = client.and_then(|client| {
        let target = Target::Connection(client.name().parse().ok()?);
        Some((client, target))
    });
    match (random.index(17), client) {
        (0, Some((client, target))) => {
            stage.wires().reconnects += 1;
            stage.strike(Cause::Cut, target);
            client.cut();
        }
        (1, Some((client, target))) => {
            client.silence();
            lasts(Cause::Silence, target, 1).await;
            client.resume();
        }
        (2, Some((client, _))) => {
            // The broker's end of the connection sees which channels these are.
            for _ in 0..3 {
                client.close_channel(
                    random.between(1, 8) as u16,
                    ReplyCode::PRECONDITION_FAILED,
                    BY_OPERATOR,
                );
            }
        }
        (3, _) => {
            restart(&stage);
            let down = broker.on_connect().cut_after(0).always();
            lasts(Cause::Restart, Target::Broker, 0).await;
            down.release();
        }
        (4, _) => {
            broker.block("low on memory");
            lasts(Cause::Alarm, Target::Broker, 1).await;
            broker.unblock();
        }
        (5 | 6, _) if is_named => {
            broker.queue(name).make_unavailable();
            // basic.consume and basic.get may each cost the main connection once.
            lasts(Cause::UnavailableQueue, Target::Queue(number), 2).await;
            broker.queue(name).make_available();
        }
        (7 | 8, _) if is_named && !stage.plan.queues[number].is_foreign => {
            stage.begin(Cause::DeletedQueue, Target::Queue(number));
            stage.unbind(Cause::DeletedBinding, number);
            broker.queue(name).delete();
        }
        (9, _) => {
            let publishes = broker.on_publish(None);
            let how = random.index(4);
            let fault = match how {
                0 => publishes.nack(),
                // Nothing would tell a transaction of the loss.
                1 if !stage.plan.has_transactions() => publishes.lose(),
                2 => publishes.hold(),
                // No broker returns a message that is not mandatory.
                _ if stage.plan.is_strict => publishes.return_message(),
                _ => publishes.nack(),
            };
            let fault = fault.fraction(random.pick(&[0.2, 1.0]));
            lasts(Cause::BadConfirms, Target::Broker, 0).await;
            fault.release();
        }
        (10, _) => expire_token(&stage),
        (11, _) => {
            restart(&stage);
        }
        (15 | 16, _) if stage.plan.queues[number].route != Route::Default => {
            stage.saw("deleted exchange");
            stage.unbind(Cause::DeletedBinding, number);
            for exchange in stage.plan.queues[number].exchanges() {
                broker.delete_exchange(&exchange).unwrap();
                stage.wires().deleted.insert(exchange);
            }
        }
        _ => {
            let traps = [
                Trap::Break(Ending::Reset),
                Trap::Break(Ending::Closed),
                Trap::InternalError,
                Trap::Silence,
            ];
            for _ in 0..random.between(1, 3) {
                stage
                    .wires()
                    .traps
                    .push((random.pick(&TRAPPED), random.pick(&traps)));
            }
            // The traps then spring while the clients recover.
            if random.chance(600) {
                restart(&stage);
            }
        }
    }
}

fn restart(stage: &Stage) {
    stage.wires().reconnects += 1;
    stage.strike(Cause::Restart, Target::Broker);
    for (number, queue) in stage.plan.queues.iter().enumerate() {
        if queue.route == Route::Transient {
            stage.unbind(Cause::LapsedBinding, number);
        }
    }
    stage.broker.restart();
}

/// A connection may learn of it much later, so the fault lasts as long as any that has the old token.
fn expire_token(stage: &Stage) {
    let mut wires = stage.wires();
    wires.token += 1;
    let token = wires.token;
    for number in 0..wires.all.len() {
        if wires.all[number].is_open {
            wires.reconnects += 1;
            stage.begin(Cause::ExpiredToken, Target::Connection(number));
        }
    }
    drop(wires);
    stage.broker.add_password("guest", &token.to_string());
    stage
        .broker
        .expire_password("guest", &(token - 1).to_string());
}

/// A fault of which the ledger learns nothing. It begins with the simulation, or when the faults have stopped.
#[derive(Clone, Copy)]
pub(crate) enum Secret {
    Early(fn(&amqp_broker::Broker)),
    Late(fn(&amqp_broker::Broker)),
}

/// Each with what the checks must say.
pub(crate) const SECRETS: [(Secret, &str); 7] = [
    (
        Secret::Early(|broker| drop(broker.on_publish(None).nack().nth(2))),
        "publish takes",
    ),
    (
        Secret::Early(|broker| drop(broker.on_publish(None).cut().nth(20))),
        "has lost a delivery attempt",
    ),
    (
        Secret::Early(|it| drop(it.on_deliver(None).lose().nth(2))),
        "is lost",
    ),
    (
        Secret::Early(|it| drop(it.on_deliver(None).repeat().nth(2))),
        "has a duplicate",
    ),
    (
        Secret::Early(|it| drop(it.on_publish(None).nack().always())),
        "fails without a fault",
    ),
    (
        Secret::Late(|it| it.clients().iter().for_each(Client::cut)),
        "reconnects",
    ),
    (
        Secret::Late(|it| drop(it.on_publish(None).return_message().always())),
        "is not as declared",
    ),
];
