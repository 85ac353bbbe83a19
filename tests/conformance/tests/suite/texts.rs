//! A text of the broker can neither add a line to the output, nor begin one.

use amqp_broker::Broker;
use amqp_codec::{MethodId, ReplyCode, ShortStr, basic, channel, connection, queue, table, tx};
use amqp_tests::wrong::{
    Action, Fault, Unit, answers, client, rewrites, rewrites_properties, serve, server,
};

use crate::program::program;

const FORGED: &str = "::error::a\n  repeat: touch x\n::error::b";

const SUITE: &str = "--verbose --timeout-factor=6 --filter */server-names-it */answered-with-name* \
    */tag-in-use-refused */mechanisms-not-empty */order-and-duplicates --url";
const FUZZ: &str = "fuzz --conversations=2 --reduce-seconds=0 --timeout-factor=2";
const COMPARE: &str = "compare --like=4.0 --seed=0 --sequences=2 --reduce-seconds=0";

fn forged() -> ShortStr<'static> {
    ShortStr::from_static(FORGED)
}

/// Each command has to show the text of a broker with this fault.
async fn stays_on_its_line(commands: &[&str], fault: impl Fn() -> Fault) {
    for command in commands {
        let broker = Broker::start().await.expect("a free port");
        let url = format!("amqp://{}", serve(broker.address(), fault()).await);
        let arguments: Vec<&str> = command.split_whitespace().chain([url.as_str()]).collect();

        let (_, said) = program(&arguments).await;
        assert!(said.contains("::error::"), "{command}: {said}");
        for line in said.lines().map(str::trim_start) {
            let is_forged = line.starts_with("::error::") || line.starts_with("repeat: touch");
            assert!(!is_forged, "{command}: {line}\n{said}");
        }
    }
}

#[tokio::test]
async fn the_reason_of_an_alarm() {
    stays_on_its_line(&[SUITE, FUZZ, COMPARE], || {
        client(|_, _: basic::Get<'static>, out| {
            out.tell_client(&Unit::method(0, &connection::Blocked { reason: forged() }));
            out.tell_client(&Unit::method(0, &connection::Close::default()));
        })
    })
    .await;
}

#[tokio::test]
async fn the_text_of_a_refusal_or_a_limit() {
    stays_on_its_line(&[SUITE, FUZZ, COMPARE], || {
        answers(|_: queue::Declare<'static>| channel::Close::new(ReplyCode::ACCESS_REFUSED, FORGED))
    })
    .await;
    stays_on_its_line(&[FUZZ, COMPARE], || {
        answers(|_: tx::Select| channel::Close::new(ReplyCode::NOT_IMPLEMENTED, FORGED))
    })
    .await;
    stays_on_its_line(&[SUITE, FUZZ, COMPARE], || {
        let text = format!("{FORGED} (1) is reached");
        answers(move |_: basic::Consume<'static>| {
            channel::Close::new(ReplyCode::NOT_ALLOWED, &text)
        })
    })
    .await;
}

#[tokio::test]
async fn the_status_line_of_a_web_server() {
    stays_on_its_line(&[SUITE], || {
        server(MethodId::CONNECTION_START, |_, out| {
            out.act(Action::ToClient(format!("HTTP/1.1 {FORGED}\r\n").into()));
        })
    })
    .await;
}

#[tokio::test]
async fn the_product_and_the_mechanisms() {
    stays_on_its_line(&[SUITE, FUZZ, COMPARE], || {
        rewrites(|start: &mut connection::Start<'static>| {
            start.server_properties = table! { "product" => FORGED, "version" => FORGED };
            start.mechanisms = format!("PLAIN {FORGED}").into();
        })
    })
    .await;
}

#[tokio::test]
async fn names_and_tags() {
    stays_on_its_line(&[SUITE, COMPARE], || {
        rewrites(|ok: &mut queue::DeclareOk<'static>| ok.queue = forged())
    })
    .await;
    // With another name for a queue that it has named itself, the fuzzer waits until its deadline.
    stays_on_its_line(&[FUZZ], || {
        rewrites(|ok: &mut queue::DeclareOk<'static>| {
            if ok.queue.as_bytes().starts_with(b"amq.gen-") {
                ok.queue = forged();
            }
        })
    })
    .await;
    stays_on_its_line(&[SUITE, FUZZ, COMPARE], || {
        rewrites(|ok: &mut basic::ConsumeOk<'static>| ok.consumer_tag = forged())
    })
    .await;
    stays_on_its_line(&[SUITE], || {
        rewrites_properties(MethodId::BASIC_GET_OK, |properties| {
            properties.headers = Some(table! { FORGED => 1, "b" => 1_i8, "a" => 2_i8 }.into());
        })
    })
    .await;
}

/// The suite breaks a long line at a space.
#[tokio::test]
async fn a_long_text() {
    stays_on_its_line(&[SUITE], || {
        let text = "::error::b ".repeat(20);
        answers(move |_: basic::Consume<'static>| channel::Close::new(ReplyCode::NOT_FOUND, &text))
    })
    .await;
}
