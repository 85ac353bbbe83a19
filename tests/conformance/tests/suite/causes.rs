//! How `compare` names, orders and shows what it has found.

use amqp_broker::Broker;
use amqp_codec::{Method, MethodId, ReplyCode, basic, channel, queue, short};
use amqp_tests::wrong::{Fault, Unit, drops, frames, rewrites, serve};

use crate::compare::{behind, compare};
use crate::fuzz::refusing;

/// The indented names at the end of a report, without their remarks.
fn kinds(text: &str) -> Vec<&str> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split_once(" # in "));
    lines.map(|(kind, _)| kind.trim()).collect()
}

async fn accepting(lines: &str, options: &str) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, lines).expect("a file");
    compare(&format!("{options} --accept {:?}", file.path())).await
}

fn miscounts_gets() -> Fault {
    rewrites(|ok: &mut basic::GetOk<'static>| ok.message_count += 1)
}

/// Seed 3 gets a message from a queue with each argument.
#[tokio::test]
async fn a_cause_has_one_entry_whatever_the_queues_arguments() {
    let (_broker, address) = behind(miscounts_gets()).await;
    let run = format!("amqp://{address} --like 4.0 --seed 3 --sequences 1 --reduce-seconds 600");
    let (_, text) = compare(&run).await;
    assert_eq!(kinds(&text), ["count:basic.get"], "{text}");

    let (_, text) = compare(&run.replace("600", "0")).await;
    assert_eq!(kinds(&text).len(), 1, "{text}");

    // An accept file may also name a kind by one of its methods and arguments.
    let (_, text) = accepting("count:basic.get+x-overflow", &run).await;
    assert!(
        text.contains("\naccepted: count:basic.get+x-overflow, in 1 of 1\n"),
        "{text}"
    );
}

#[tokio::test]
async fn a_name_has_only_what_its_sequence_sends() {
    let (_broker, address) = behind(miscounts_gets()).await;
    let run = format!(
        "amqp://{address} --like 4.0 --seed 8 --sequences 1 --only reject --reduce-seconds 600"
    );
    let (_, text) = compare(&run).await;
    assert_eq!(kinds(&text), ["count:basic.get"], "{text}");
    assert!(
        text.contains(" --only=reject\n") && !text.contains("basic.reject"),
        "{text}"
    );

    assert_eq!(accepting("count:basic.get+reject", &run).await.0, 0);
}

#[tokio::test]
async fn with_time_to_spare_each_kind_is_reduced_and_can_be_accepted() {
    let broker = Broker::start().await.expect("a port");
    let features = "--only x-consumer-timeout,quorum,prefetch --seed 1018 --sequences 9";
    let run = format!("{} --like 4.3 {features}", broker.url());
    let (status, text) = compare(&format!("{run} --reduce-seconds 600")).await;
    assert!(status == 1 && !text.contains("fully reduced"), "{text}");

    let (status, text) = accepting(&kinds(&text).join("\n"), &run).await;
    assert_eq!(status, 0, "{text}");
}

/// It refuses one edge value, words its refusals in its own way, and loses deliveries.
async fn other_broker() -> (Broker, String) {
    let (broker, address) = behind(frames(|frame, out| match frame.method() {
        Some(Method::QueueDeclare(queue::Declare { arguments, .. }))
            if arguments.contains_key("x-unknown") =>
        {
            let close = channel::Close::new(ReplyCode::PRECONDITION_FAILED, "\x1b");
            out.tell_client(&Unit::method(frame.channel, &close));
        }
        _ => out.tell_server(&frame),
    }))
    .await;
    let rewords =
        rewrites(|close: &mut channel::Close<'static>| close.reply_text = short!("no\x1b"));
    let loses = drops(MethodId::BASIC_DELIVER);
    let address = serve(serve(address, rewords).await, loses).await;
    (
        broker,
        format!("amqp://{address} --like 4.0 --seed 2 --sequences 2 --only other-arguments"),
    )
}

#[tokio::test]
async fn a_loss_comes_first_and_edge_values_and_wording_have_a_row_each() {
    let (_broker, run) = other_broker().await;
    let (_, text) = compare(&format!("{run} --reduce-seconds 600")).await;
    let (pages, rest) = text
        .split_once("\nEdge values, and the wording")
        .expect(&text);
    assert!(
        pages.contains("\nmessages:") && !pages.contains("reply-text"),
        "{text}"
    );
    assert!(
        !text.contains('\x1b') && kinds(&text)[0].starts_with("messages:"),
        "{text}"
    );

    let rows = rest
        .lines()
        .skip(2)
        .take_while(|line| !line.starts_with("  repeat: "));
    let rows = Vec::from_iter(rows.map(str::trim));
    assert_eq!(
        rows.len() + pages.matches("  repeat: ").count(),
        kinds(&text).len()
    );
    assert!(
        rows.iter()
            .any(|row| row.starts_with("reply-text:queue.declare ")),
        "{text}"
    );
    assert!(
        rows[0].starts_with("answer:other-arguments+queue.declare+x-unknown "),
        "{text}"
    );

    // The options of a row show all its steps.
    let options = &rows[0][rows[0].find("--seed=").expect(&text)..];
    let (url, _) = run.split_once(" --seed").expect("options");
    let (_, text) = compare(&format!("{url} {options}")).await;
    assert!(text.contains("\n   1. A: queue.declare queue="), "{text}");
}

#[tokio::test]
async fn what_is_unreduced_comes_last_in_two_lines() {
    let (_broker, run) = other_broker().await;
    let (_, text) = compare(&format!("{run} --reduce-seconds 0")).await;
    let lines = Vec::from_iter(
        text.lines()
            .skip_while(|line| !line.starts_with("  messages:")),
    );
    assert!(lines[0].contains(", not fully reduced: "), "{text}");
    assert!(
        lines[1].starts_with("    # repeat: amqp-conformance compare "),
        "{text}"
    );
    assert!(
        !text.contains("   1. A: ")
            && kinds(&text)
                .last()
                .is_some_and(|kind| kind.starts_with("messages:")),
        "{text}"
    );
}

/// Seed 3 has a long name in queue.declare and in basic.consume.
#[tokio::test]
async fn an_odd_name_has_one_entry_whichever_method_it_is_in() {
    let (_broker, address) = behind(refusing(|method| match method {
        Method::QueueDeclare(declare) => declare.queue.len() > 200,
        Method::BasicConsume(consume) => consume.consumer_tag.len() > 200,
        _ => false,
    }))
    .await;
    let run =
        format!("amqp://{address} --like 4.0 --seed 3 --sequences 1 --only= --reduce-seconds 600");
    let (_, text) = compare(&run).await;
    assert_eq!(kinds(&text), ["answer:long-name"], "{text}");

    let (status, text) = accepting("answer:queue.declare+long-name", &run).await;
    assert!(status == 1 && text.contains("basic.consume"), "{text}");
    assert_eq!(accepting("answer:long-name", &run).await.0, 0);
}
