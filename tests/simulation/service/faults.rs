//! What goes wrong on purpose. The ledger learns of each fault, and of how long it lasts.

use std::sync::Arc;

use amqp_broker::Client;
use amqp_client::codec::{MethodId, ReplyCode};
use tokio::time::sleep;

use super::plan::{Kind, Role, Route};
use super::stage::{Stage, Trap};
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
    let lasts = async |what: &'static str, reconnects: u64| {
        let fault = stage.begin_fault(what, reconnects);
        sleep(duration).await;
        stage.end_fault(fault);
    };
    let clients = broker.clients();
    let client = (!clients.is_empty()).then(|| clients[random.index(clients.len())].clone());
    let number = random.index(stage.plan.queues.len());
    let name = stage.plan.queues[number].name.as_str();
    let is_named = stage.plan.queues[number].kind != Kind::ServerNamed;
    let target = client.as_ref().map(Client::name);
    stage.note(format_args!(
        "the next fault may strike {name}, or connection {target:?}"
    ));
    match (random.index(17), client) {
        (0, Some(client)) => {
            stage.strike("cut", 1);
            client.cut();
        }
        (1, Some(client)) => {
            client.silence();
            lasts("silence", 1).await;
            client.resume();
        }
        (2, Some(client)) => {
            stage.strike("channel error", 0);
            for _ in 0..3 {
                client.close_channel(
                    random.between(1, 8) as u16,
                    ReplyCode::PRECONDITION_FAILED,
                    "by an operator",
                );
            }
        }
        (3, _) => {
            restart(&stage);
            let down = broker.on_connect().cut_after(0).always();
            lasts("restart", 1).await;
            down.release();
        }
        (4, _) => {
            broker.block("low on memory");
            lasts("alarm", 1).await;
            broker.unblock();
        }
        (5 | 6, _) if is_named => {
            stage.ledger().queue(number).unavailable_at = Some(stage.now());
            broker.queue(name).make_unavailable();
            // basic.consume and basic.get may each cost the main connection once.
            lasts("unavailable queue", 2).await;
            broker.queue(name).make_available();
        }
        (7 | 8, _) if is_named && !stage.plan.queues[number].is_foreign => {
            stage.strike("deleted queue", 0);
            stage.ledger().queue(number).deleted_at = Some(stage.now());
            broker.queue(name).delete();
        }
        (9, _) => {
            let publishes = broker.on_publish(None);
            let how = random.index(4);
            let fault = match how {
                0 => publishes.nack(),
                // Nothing would tell a transaction of the loss.
                1 if !stage
                    .plan
                    .services
                    .concat()
                    .iter()
                    .any(|it| matches!(it, Role::Transaction(_) | Role::Relay(..))) =>
                {
                    publishes.lose()
                }
                2 => publishes.hold(),
                // No broker returns a message that is not mandatory.
                _ if stage.plan.is_strict => publishes.return_message(),
                _ => publishes.nack(),
            };
            let fault = fault.fraction(random.pick(&[0.2, 1.0]));
            lasts("bad confirms", 0).await;
            fault.release();
            if how == 1 {
                // A worker or server waits for a lost confirm until the default deadline.
                stage
                    .ledger()
                    .faults
                    .push(stage.now()..=stage.now() + 30_000);
            }
        }
        (10, _) => expire_token(&stage),
        (11, _) => {
            stage.strike("restart", 1);
            restart(&stage);
        }
        (15 | 16, _) if stage.plan.queues[number].route != Route::Default => {
            stage.strike("deleted exchange", 0);
            stage.ledger().queue(number).has_lost_exchange = true;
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
                stage.strike("restart", 1);
                restart(&stage);
            }
        }
    }
}

fn restart(stage: &Stage) {
    stage.ledger().restarted_at = Some(stage.now());
    stage.broker.restart();
}

/// A connection may learn of it much later, so the fault lasts as long as any that has the old token.
fn expire_token(stage: &Stage) {
    let mut wires = stage.wires();
    wires.token += 1;
    let token = wires.token;
    for wire in wires.all.iter_mut().filter(|it| it.is_open) {
        wire.faults.push(stage.begin_fault("expired token", 1));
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
pub(crate) const SECRETS: [(Secret, &str); 5] = [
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
