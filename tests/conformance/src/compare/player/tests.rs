//! Which moves are left out because their outcome would be a race.

use amqp_codec::{Method, Table, queue, table};

use super::super::case::Case;
use super::super::client::{Client, Endpoint};
use super::super::features::{Features, QueueTypes};
use super::super::names::Names;
use super::super::sequence::{Action, Message, Mode, Queue, Sequence, Step, method, short};
use super::{Move, Player};
use crate::Target;
use crate::broker::live::Broker;

/// `q` and `r` are classic queues. `s` is a quorum queue with a single active consumer.
const QUEUES: [&str; 3] = ["q", "r", "s"];

fn declaration(name: &str, names: &Names) -> queue::Declare<'static> {
    queue::Declare {
        queue: names.own(name),
        durable: true,
        arguments: match name {
            "s" => table! { "x-queue-type" => "quorum", "x-single-active-consumer" => true },
            _ => Table::default(),
        },
        ..Default::default()
    }
}

/// The words are the client, a verb, and for most verbs a queue.
fn parse(text: &str, names: &Names) -> Move {
    let words = Vec::from_iter(text.split_whitespace());
    let client = usize::from(words[0] == "B");
    let queue = names.own(words[words.len() - 1]);
    let consumer_tag = short(&text.replace(' ', "-"));

    let method = match words[1] {
        "publishes" => {
            let mut message = Message::default();
            message.publish.routing_key = queue;
            return Move::publish(client, message);
        }
        "shares" => method!(basic::Qos {
            prefetch_count: 1,
            global: true
        }),
        "consumes" => method!(basic::Consume {
            queue,
            consumer_tag
        }),
        "leaves-tag" => method!(basic::Consume { queue }),
        "outranks" => {
            let arguments = table! { "x-priority" => 1 };
            method!(basic::Consume {
                queue,
                consumer_tag,
                arguments
            })
        }
        verb => panic!("{verb} is no verb"),
    };
    Move::new(client, method)
}

fn sequence(methods: impl Iterator<Item = Method<'static>>, names: &Names) -> Sequence {
    let queue = |name| Queue {
        name: names.own(name),
        home: 0,
        getter: 0,
        source: None,
    };
    let step = |method| Step {
        number: 0,
        client: 0,
        queue: 0,
        needs: None,
        action: Action::Send(method),
        trial: None,
    };
    Sequence {
        clients: vec![Mode::Plain; 3],
        queues: QUEUES.map(queue).into(),
        steps: methods.map(step).collect(),
    }
}

#[tokio::test]
async fn only_a_move_that_would_race_is_left_out() {
    let memory = amqp_broker::Broker::builder().version(amqp_broker::Version::V4_0);
    let memory = memory.start().await.expect("a port");
    let target = Target::parse(&memory.url()).expect("a URL");
    let endpoint = Endpoint::new(Broker::new(&target, 1.0, None).await).await;
    let case = Case {
        seed: 0,
        steps: None,
        features: Features::new(),
        queue_types: QueueTypes::Named,
    };

    for (script, is_left_out) in [
        ("A leaves-tag q, A leaves-tag r", true),
        ("A leaves-tag q, A consumes r", false),
        ("A leaves-tag q, B leaves-tag q", false),
        ("A consumes q, A shares", true),
        ("A consumes q, B shares", false),
        ("A shares, A consumes q", false),
        ("A shares, A consumes q, A consumes r", true),
        ("A shares, A consumes q, B consumes q", true),
        ("A shares, B consumes q, A consumes q", true),
        ("A shares, A consumes q, B consumes r", false),
        ("A consumes s, A publishes s, B outranks s", true),
        ("A consumes s, A publishes s, B consumes s", false),
        ("A consumes s, B outranks s", false),
        ("A consumes q, A publishes q, B outranks q", false),
    ] {
        let names = Names {
            prefix: endpoint.broker.new_prefix(),
            ..Names::default()
        };
        let mut moves = Vec::from_iter(script.split(", ").map(|text| parse(text, &names)));
        let mut player = Player::new(&endpoint, names.clone(), &case);
        player.sequence = sequence(moves.iter().map(|next| next.method.clone()), &names);
        let client = |name: &str| Client::new(name.into(), &endpoint, names.clone(), Mode::Plain);
        player.clients = ["A", "B", "watcher"].map(client).into();

        let last = moves.pop().expect("a move");
        let declarations = QUEUES.map(|name| Move::new(0, declaration(name, &names)));
        for next in declarations.into_iter().chain(moves) {
            player.make(next).await;
            player.look_until_quiet().await;
            player.end_move();
        }
        assert_eq!(player.would_race(&last), is_left_out, "{script}");
        player.clean_up().await;
    }
}
