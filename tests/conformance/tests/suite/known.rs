//! `compare` marks and accepts the known bugs of RabbitMQ, and nothing that is merely like them.

use amqp_broker::{Broker, Version};
use amqp_codec::{Method, MethodId, ReplyCode, basic, connection, short, table};
use amqp_tests::wrong::{
    Fault, Unit, cuts_instead_of, drops, frames, method_frame, nothing, rewrites_properties, serve,
    server,
};
use futures_util::future::join_all;

use crate::compare::compare;
use crate::setting::calls_itself;

/// These show the bugs on RabbitMQ 4.3.6.
const REPLY_TO: &str = "--seed=4243488353 --steps=10 --only=other-properties,stream";
const LONG_NAME: &str = "--seed=4215470556 --steps=344,345,346 --only=";
const DECIMAL: &str = "--seed=57 --steps=3,5,7,32 --only=decimals,stream";
const SAME_TAG: &str =
    "--seed=4243488388 --steps=1,2,3,8,10,15,17,18,19,20,22,23 --only=prefetch,reject,same-tag";

/// Compares with the broker in memory, behind these faults. The first is nearest to the broker.
async fn run(faults: Vec<Fault>, options: &str) -> (i32, String) {
    run_as(Version::V4_3, faults, options).await
}

async fn run_as(version: Version, faults: Vec<Fault>, options: &str) -> (i32, String) {
    let broker = Broker::builder().version(version).start().await;
    let broker = broker.expect("a port");
    let mut address = broker.address();
    for fault in faults {
        address = serve(address, fault).await;
    }
    compare(&format!("amqp://{address} --reduce-seconds=0 {options}")).await
}

fn rabbitmq() -> Fault {
    calls_itself("RabbitMQ", "4.3.6")
}

fn drops_long_reply_to() -> Fault {
    rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.reply_to.take_if(|address| address.len() >= 248);
    })
}

/// In [`SAME_TAG`], the new consumer holds deliveries 3 and 4. This makes room for a fifth.
fn credits_new_consumer() -> Fault {
    frames(|frame, out| {
        out.tell_server(&frame);
        if let Some(Method::BasicReject(_)) = frame.method() {
            let ack = basic::Ack {
                delivery_tag: 3,
                ..Default::default()
            };
            out.tell_server(&method_frame(frame.channel, &ack));
        }
    })
}

fn sends_fifth_delivery(times: usize) -> Fault {
    server(MethodId::BASIC_DELIVER, move |unit, out| {
        let is_fifth = matches!(
            unit.frames[0].method(),
            Some(Method::BasicDeliver(deliver)) if deliver.delivery_tag == 5
        );
        for _ in 0..if is_fifth { times } else { 1 } {
            out.tell_client(&unit);
        }
    })
}

fn crashes_at(method: MethodId) -> Fault {
    server(method, |_, out| {
        let close = connection::Close::new(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR");
        out.tell_client(&Unit::method(0, &close));
    })
}

#[tokio::test]
async fn a_known_bug_can_be_accepted() {
    let bugs = [
        (REPLY_TO, drops_long_reply_to(), "a stream drops a long"),
        (
            LONG_NAME,
            crashes_at(MethodId::CHANNEL_CLOSE),
            "541 if the text",
        ),
        (
            DECIMAL,
            crashes_at(MethodId::BASIC_DELIVER),
            "541 if a message with a decimal",
        ),
        (SAME_TAG, credits_new_consumer(), "a consumer with the"),
    ];
    let runs = bugs.map(async |(case, fault, words)| {
        let options = format!("{case} --accept-known");
        let (status, text) = run(vec![fault, rabbitmq()], &options).await;
        let line = format!("\naccepted as known, in 1 of 1: {words}");
        assert!(status == 0 && text.contains(&line), "{text}");
    });
    join_all(runs).await;
}

#[tokio::test]
async fn another_fault_at_the_same_step_is_not_known() {
    let changes_reply_to = rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.reply_to = Some(short!("other"));
    });
    let faults = [
        (REPLY_TO, changes_reply_to, nothing()),
        (REPLY_TO, drops(MethodId::BASIC_DELIVER), nothing()),
        (
            LONG_NAME,
            cuts_instead_of(MethodId::CHANNEL_CLOSE),
            nothing(),
        ),
        (SAME_TAG, credits_new_consumer(), sends_fifth_delivery(0)),
        (SAME_TAG, credits_new_consumer(), sends_fifth_delivery(2)),
    ];
    let runs = faults.map(async |(case, first, second)| {
        let options = format!("{case} --accept-known");
        let (status, text) = run(vec![first, second, rabbitmq()], &options).await;
        assert!(
            status == 1 && text.contains(": 1 kind of difference\n"),
            "{text}"
        );
    });
    join_all(runs).await;
}

#[tokio::test]
async fn the_same_fault_of_another_broker_is_not_known() {
    let brokers = [
        ("Other", "4.3.6", "4.3"),
        ("RabbitMQ", "4.30.1", "4.3"),
        ("RabbitMQ", "4.3.6", "4.0"),
        ("RabbitMQ", "4.3.6", "4.4"),
        ("RabbitMQ", "4.4.2", "4.3"),
    ];
    let runs = brokers.map(async |(product, version, like)| {
        let faults = vec![drops_long_reply_to(), calls_itself(product, version)];
        let (status, text) = run(faults, &format!("{REPLY_TO} --like={like} --accept-known")).await;
        assert!(
            status == 1 && text.contains("accepts nothing here") && !text.contains("known bug"),
            "{text}"
        );
    });
    join_all(runs).await;
}

#[tokio::test]
async fn each_series_has_its_own_list() {
    let run = async |fault: Fault, options: String| {
        let faults = vec![fault, calls_itself("RabbitMQ", "4.4.2")];
        run_as(Version::V4_4, faults, &format!("{options} --like=4.4")).await
    };
    let (accepted, marked, unknown) = tokio::join!(
        run(drops_long_reply_to(), format!("{REPLY_TO} --accept-known")),
        run(drops_long_reply_to(), REPLY_TO.to_owned()),
        run(
            crashes_at(MethodId::BASIC_DELIVER),
            format!("{DECIMAL} --accept-known")
        ),
    );
    for ((status, text), expected, words) in [
        (
            accepted,
            0,
            "\naccepted as known, in 1 of 1: a stream drops",
        ),
        (marked, 1, ", only from known bugs of RabbitMQ 4.4\n"),
        (unknown, 1, ": 1 kind of difference\n"),
    ] {
        assert!(status == expected && text.contains(words), "{text}");
    }
}

/// A property would come before a header, if it were not known.
#[tokio::test]
async fn known_bugs_are_marked_come_last_and_still_fail_the_run() {
    let options = "--seed=4243488353 --sequences=1 --only=other-properties,stream";
    let adds_header = rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.headers = Some(table! { "x-new" => 1 }.into());
    });
    let ((status, alone), (_, text)) = tokio::join!(
        run(vec![drops_long_reply_to(), rabbitmq()], options),
        run(
            vec![drops_long_reply_to(), adds_header, rabbitmq()],
            options
        ),
    );
    assert!(
        status == 1 && alone.contains(", only from known bugs of RabbitMQ 4.3\n"),
        "{alone}"
    );

    let (others, known) = text.split_once("\n  # Known bugs of ").expect(&text);
    assert!(
        others.contains(", 1 of them from known bugs") && others.contains("\n  header:x-new "),
        "{text}"
    );
    assert!(
        known.contains(": a stream drops a long reply-to\n    # repeat: ")
            && !others.contains("property:"),
        "{text}"
    );
}
