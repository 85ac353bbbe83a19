//! The command `fuzz`, against the broker in memory.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_codec::{Method, MethodId, ReplyCode, ShortStr, basic, channel, connection, table, tx};
use amqp_tests::wrong::{
    Fault, Out, Passing, Unit, answers, client, drops, fault, frames, ignores, misreads_properties,
    nothing, rewrites, rewrites_body, serve,
};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::program::program;

/// A relay to this broker, and the names that its clients have declared and not deleted.
pub(crate) async fn recorded(broker: &Broker) -> (SocketAddr, Arc<Mutex<Vec<ShortStr<'static>>>>) {
    let declared = Arc::new(Mutex::new(Vec::new()));
    let names = Arc::clone(&declared);
    let records = fault(move || {
        let names = Arc::clone(&names);
        // By channel, the name in the last declaration, if that was noted.
        let mut declaring = HashMap::new();
        move |passing, out: &mut Out| {
            let mut names = names.lock().expect("no panic");
            match &passing {
                Passing::Client(frame) => match frame.method() {
                    Some(Method::QueueDeclare(declare)) => {
                        let stays = !declare.passive
                            && !declare.exclusive
                            && !declare.queue.as_bytes().starts_with(b"amq.");
                        names.extend(stays.then(|| declare.queue.clone()));
                        declaring.insert(frame.channel, stays.then_some(declare.queue));
                    }
                    Some(Method::ExchangeDeclare(declare)) if !declare.passive => {
                        names.push(declare.exchange.clone());
                        declaring.insert(frame.channel, Some(declare.exchange));
                    }
                    Some(Method::QueueDelete(delete)) => names.retain(|name| *name != delete.queue),
                    Some(Method::ExchangeDelete(delete)) => {
                        names.retain(|name| *name != delete.exchange)
                    }
                    _ => {}
                },
                Passing::Server(unit) => {
                    // A refused declaration makes nothing. `compare` declares on channel 1.
                    let refused = match unit.frames[0].method() {
                        Some(Method::ChannelClose(close)) => {
                            (close.class_id, close.method_id, unit.channel)
                        }
                        Some(Method::ConnectionClose(close)) => {
                            (close.class_id, close.method_id, 1)
                        }
                        _ => (0, 0, 0),
                    };
                    if let (40 | 50, 10, channel) = refused
                        && let Some(Some(refused)) = declaring.remove(&channel)
                        && let Some(at) = names.iter().rposition(|name| *name == refused)
                    {
                        names.remove(at);
                    }
                }
                _ => {}
            }
            out.pass(passing);
        }
    });
    (serve(broker.address(), records).await, declared)
}

/// Closes the connection at each such method.
pub(crate) fn refusing(
    is_refused: impl Fn(&Method<'_>) -> bool + Send + Sync + Clone + 'static,
) -> Fault {
    frames(move |frame, out| match frame.method() {
        Some(method) if is_refused(&method) => {
            let close = connection::Close::new(ReplyCode::NOT_IMPLEMENTED, "");
            out.tell_client(&Unit::method(0, &close));
        }
        _ => out.tell_server(&frame),
    })
}

/// Runs the command on a broker with this fault, and checks that it deletes what it declares.
async fn fuzz(fault: Fault, options: &str) -> (i32, String) {
    let broker = Broker::start().await.expect("a free port");
    let (relay, declared) = recorded(&broker).await;
    let address = serve(relay, fault).await;
    let line = format!("fuzz amqp://{address} {options}");
    let (status, text) = program(&line.split(' ').collect::<Vec<_>>()).await;
    let left = declared.lock().expect("no panic");
    assert!(left.is_empty(), "{left:?}: {text}");
    (status, text)
}

#[tokio::test]
async fn a_right_broker_passes() {
    for (options, sum) in [
        ("--conversations 2 --seconds 600", ": 2 passed, 0 failed\n"),
        (
            "--choices= --conversations 24 --violations --exclude HeartbeatOnChannel,UnknownExchangeType",
            ": 24 passed, 0 failed; violations answered correctly: 24\n",
        ),
    ] {
        let (status, text) = fuzz(nothing(), &format!("--timeout-factor 6 {options}")).await;
        assert!(status == 0 && text.contains(sum), "{text}");
    }
}

/// A broker that notices a cut late requeues its messages after the last get. The client then
/// consumes them, and deletes a queue that has a consumer.
#[tokio::test]
async fn a_broker_may_cancel_the_consumer_that_has_waited_for_late_messages() {
    let finds_nothing = answers(|_: basic::Get<'static>| basic::GetEmpty::default());
    let options = "--conversations 4 --without expiration --timeout-factor 6 --reduce-seconds 0";
    let (status, text) = fuzz(finds_nothing, options).await;
    assert!(
        status == 0 && text.contains(": 4 passed, 0 failed\n"),
        "{text}"
    );
}

#[tokio::test]
async fn a_failure_is_reduced_and_its_command_repeats_it() {
    let miscounts = || rewrites(|ack: &mut basic::Ack| ack.delivery_tag += 1000);
    let (status, text) = fuzz(miscounts(), "--jobs 1 --timeout-factor 6").await;
    assert_eq!(status, 1, "{text}");
    let choices = text
        .split_whitespace()
        .find(|word| word.starts_with("--choices="))
        .expect(&text);
    // Whether the confirm comes before the end may depend on timing.
    let again = format!("{choices} --conversations 20 --jobs 1 --timeout-factor 6");
    let (status, text) = fuzz(miscounts(), &again).await;
    assert!(
        status == 1 && text.contains("which was never sent"),
        "{text}"
    );
}

/// RobustMQ has confirms, but announces nothing. This broker's confirms are wrong, so a run fails
/// exactly if it uses them.
#[tokio::test]
async fn an_extension_that_is_not_announced_is_used_if_it_is_required() {
    let broker = Broker::start().await.expect("a free port");
    let silent = rewrites(|it: &mut connection::Start<'static>| it.server_properties = table! {});
    let right = serve(broker.address(), silent).await;
    let miscounts = rewrites(|ack: &mut basic::Ack| ack.delivery_tag += 1000);
    let wrong = serve(right, miscounts).await;
    let is_extension = |method: &Method<'_>| {
        use Method::{BasicNack, ConfirmSelect, ExchangeBind};
        matches!(method, BasicNack(_) | ConfirmSelect(_) | ExchangeBind(_))
    };
    let lacking = serve(right, refusing(is_extension)).await;
    let run = async |address: SocketAddr, options: &str| {
        let line = format!("fuzz amqp://{address} --timeout-factor 6 --jobs 1 {options}");
        program(&line.split(' ').collect::<Vec<_>>()).await
    };

    let (status, text) = run(wrong, "--conversations 4").await;
    let advice = "does not announce publisher_confirms; --require confirms tries it anyway\n";
    assert!(status == 0 && text.contains(advice), "{text}");

    let all = "--conversations 4 --require confirms,nack,exchange-bindings";
    let (status, text) = run(right, all).await;
    assert!(status == 0 && !text.contains("announce"), "{text}");
    let (status, text) = run(lacking, all).await;
    let complaint = "required, but left out: confirms, nack, exchange-bindings";
    assert!(status == 1 && text.contains(complaint), "{text}");

    // Each printed command repeats the failure.
    for reduce_seconds in [0, 3] {
        let options = format!("--require confirms --reduce-seconds {reduce_seconds}");
        let (_, text) = run(wrong, &options).await;
        let starts = ["--choices=", "--seed=", "--require="];
        let words = text.split_whitespace();
        let words = words.filter(|word| starts.iter().any(|start| word.starts_with(start)));
        let repeat = words.collect::<Vec<_>>().join(" ");
        let again = format!("{repeat} --conversations 20 --reduce-seconds 0");
        let (status, text) = run(wrong, &again).await;
        assert!(status == 1 && text.contains("never sent"), "{text}");
    }
}

#[tokio::test]
async fn a_wrong_answer_to_a_violation_fails_and_is_shown_as_text() {
    let wrong = rewrites(|close: &mut channel::Close<'static>| {
        if close.reply_code == ReplyCode::PRECONDITION_FAILED {
            *close = channel::Close::new(ReplyCode::NOT_FOUND, "\x1b[2J");
        }
    });
    let options = "--seed=7 --conversations=1 --violations=UnknownDeliveryTag --timeout-factor=6";
    let (status, text) = fuzz(wrong, &format!("{options} --reduce-seconds 0")).await;
    assert!(status == 1 && text.contains(options), "{text}");
    assert!(text.contains("[2J") && !text.contains('\x1b'), "{text}");
}

#[tokio::test]
async fn results_are_written_as_json_and_junit() {
    let directory = tempfile::tempdir().expect("a directory");
    let [json, junit] = ["a.json", "a.xml"].map(|name| directory.path().join(name));
    let run = async |fault: Fault, options: &str| {
        let broker = Broker::start().await.expect("a free port");
        let line = format!(
            "fuzz --url amqp://guest:guest@{} --json {} --junit {} --timeout-factor=6 {options}",
            serve(broker.address(), fault).await,
            json.display(),
            junit.display()
        );
        let (status, text) = program(&line.split(' ').collect::<Vec<_>>()).await;
        let [json, xml] = [&json, &junit].map(|path| std::fs::read_to_string(path).expect(&text));
        assert!(
            !json.contains(":guest") && !xml.contains(":guest"),
            "{json}{xml}"
        );
        let json: serde_json::Value = json.parse().expect("JSON");
        (status, json, xml)
    };

    let (status, json, xml) = run(nothing(), "--conversations=1").await;
    assert!(
        status == 0 && json["passed"] == 1 && json["error"].is_null(),
        "{json}"
    );
    assert_eq!(json["left_out"][0]["feature"], "restarts");
    assert!(
        xml.contains(r#"failures="0" errors="0""#) && xml.contains("<skipped"),
        "{xml}"
    );

    let wrong = rewrites(|close: &mut channel::Close<'static>| {
        close.reply_code = ReplyCode::RESOURCE_LOCKED
    });
    let (status, json, xml) = run(
        wrong,
        "--generator=0.1.7 --choices= --violations=MissingQueue",
    )
    .await;
    assert!(status == 1 && json["failed"] == 1, "{json}");
    let field = |name: &str| json["failures"][0][name].as_str().expect("text");
    assert!(field("transcript").contains("channel.close"), "{json}");
    assert!(
        field("repeat").contains("--violations=MissingQueue"),
        "{json}"
    );
    assert!(
        xml.contains(r#"failures="1""#) && xml.contains("repeat: "),
        "{xml}"
    );

    // A run that fails without a failed conversation must not look green either.
    let refuses = answers(|_: tx::Select| connection::Close::new(ReplyCode::NOT_IMPLEMENTED, ""));
    let (status, json, xml) = run(refuses, "--require=transactions").await;
    assert_eq!(json["error"], "required, but left out: transactions");
    assert!(status == 1 && xml.contains(r#"errors="1""#), "{xml}");
}

#[tokio::test]
async fn silence_has_an_end() {
    let options = "--choices= --violations=MissingQueue --timeout-factor 0.6";
    let (status, text) = fuzz(drops(MethodId::CHANNEL_CLOSE), options).await;
    assert!(status == 1 && text.contains("gave up waiting"), "{text}");
}

#[tokio::test]
async fn a_refused_feature_is_left_out_unless_it_is_required() {
    for (code, option, expected, words) in [
        (
            540,
            "--require=order,each-consumer",
            0,
            "left out transactions: the broker refuses it with 540",
        ),
        (
            540,
            "--require=transactions",
            1,
            "required, but left out: transactions",
        ),
        (
            541,
            "--require=order",
            1,
            "answers tx.select with connection.close 541",
        ),
        (541, "--without=transactions", 0, "1 passed"),
        (
            540,
            "--violations=CommitWithoutTransaction",
            1,
            "proves nothing",
        ),
    ] {
        let refuses = client(move |_, _: tx::Select, out| {
            out.tell_client(&Unit::method(
                0,
                &connection::Close::new(ReplyCode(code), ""),
            ));
        });
        let options = format!("{option} --conversations=1 --timeout-factor=6");
        let (status, text) = fuzz(refuses, &options).await;
        assert!(status == expected && text.contains(words), "{text}");
    }
}

/// As Qpid does. Each `expiration` that the tools send is then long past.
pub(crate) fn reads_expiration_as_a_date() -> Fault {
    misreads_properties(|properties| {
        if let Some(expiration) = &mut properties.expiration {
            *expiration = ShortStr::from_static("0");
        }
    })
}

#[tokio::test]
async fn expiration_is_left_out_if_the_broker_reads_it_as_a_date() {
    for (option, expected, words) in [
        ("--seed=0", 0, "left out expiration: the broker drops"),
        ("--without=expiration", 0, "left out expiration: --without"),
        ("--require=expiration", 1, "but left out: expiration"),
    ] {
        let options = format!("{option} --conversations=2 --reduce-seconds=0 --timeout-factor=6");
        let (status, text) = fuzz(reads_expiration_as_a_date(), &options).await;
        assert!(status == expected && text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn released_commands_still_send_an_expiration() {
    let choices = hex::encode(amqp_codec::conversation::seed(0));
    for (option, is_sent) in [
        // An odd seed leaves out some features.
        ("--seed=1 --conversations=1".to_owned(), true),
        (format!("--choices={choices}"), true),
        (format!("--choices=4040:{choices}"), true),
        (format!("--choices=10004040:{choices}"), false),
    ] {
        let has_come = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_come);
        // The message of the probe has no id.
        let watches = misreads_properties(move |properties| {
            if properties.expiration.is_some() && properties.message_id.is_some() {
                flag.store(true, Ordering::Relaxed);
            }
        });

        let (status, text) = fuzz(watches, &format!("{option} --timeout-factor=6")).await;
        assert_eq!(status, 0, "{text}");
        assert_eq!(has_come.load(Ordering::Relaxed), is_sent, "{option:.20}");
    }
}

#[tokio::test]
async fn a_run_goes_on_and_puts_the_most_harmful_cause_first() {
    let broker = Broker::start().await.expect("a free port");
    let forgets = rewrites(|ok: &mut basic::GetOk<'static>| ok.redelivered = false);
    let changes = misreads_properties(|properties| properties.app_id = None);
    let address = serve(serve(broker.address(), forgets).await, changes).await;
    let line = format!(
        "fuzz amqp://{address} --keep-going --seed=5 --conversations=4 --jobs=1 --reduce-seconds=0 --timeout-factor=6"
    );
    let (status, text) = program(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(
        status == 1 && text.matches("\nrepeat: ").count() == 2,
        "{text}"
    );
    assert!(
        text.contains("\n1. changed messages: the broker changed the app_id"),
        "{text}"
    );
    // The lesser harm was found first.
    let second = text
        .lines()
        .find(|line| line.starts_with("2. wrong or missing answer"));
    assert!(
        second.is_some_and(|line| line.contains("(seed 5")),
        "{text}"
    );
}

#[tokio::test]
async fn a_restart_that_cannot_happen_does_not_pass() {
    for (option, expected, words) in [
        ("--restart=false", 3, "exit status: 1; to see its output"),
        ("--restart=", 2, "the command is empty"),
        (
            "--restart=true --without=durable-queues",
            2,
            "no restart: it needs durable-queues",
        ),
        ("--restart=true --violations", 2, "can check no restart"),
        (
            "--restart=false --without=restarts,durable-queues",
            0,
            "1 passed",
        ),
        (
            "--without=connections --require=cuts",
            2,
            "it needs connections",
        ),
        ("--require=restarts", 2, "there is no --restart"),
        ("--choices=4000000:00", 2, "need --restart"),
    ] {
        let (status, text) = fuzz(
            nothing(),
            &format!("{option} --conversations=1 --timeout-factor=6"),
        )
        .await;
        assert!(status == expected && text.contains(words), "{text}");
    }
}

#[tokio::test]
#[cfg(unix)]
async fn a_run_with_restarts_passes_only_if_messages_had_to_survive() {
    let broker = Broker::start().await.expect("a free port");
    let directory = tempfile::tempdir().expect("a directory");
    let request = directory.path().join("restart");
    let command =
        format!("--restart=touch {request:?}; while [ -e {request:?} ]; do sleep 0.01; done");
    let operator = async || loop {
        if request.exists() {
            broker.restart();
            std::fs::remove_file(&request).expect("it exists");
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let url = format!("amqp://{}", broker.address());
    for (options, expected, words) in [
        ("--conversations=4", 0, "4 passed"),
        (
            "--conversations=1 --without=confirms,transactions",
            1,
            "proves nothing",
        ),
    ] {
        let mut line = vec!["fuzz", &url, &command, "--timeout-factor=6"];
        line.extend(options.split(' '));
        let (status, text) = tokio::select! {
            ran = program(&line) => ran,
            never = operator() => never,
        };
        assert!(status == expected && text.contains(words), "{text}");
    }
}

/// The capability of the generated server turns the checks of messages off.
#[tokio::test]
async fn a_run_without_a_checked_delivery_does_not_pass() {
    let stub = rewrites(|start: &mut connection::Start<'static>| {
        start.server_properties =
            table! { "capabilities" => table! { "made_up_messages" => true } };
    });
    let (status, text) = fuzz(stub, "--conversations=1 --timeout-factor=6").await;
    assert!(
        status == 1 && text.contains("no delivery was checked"),
        "{text}"
    );
}

#[tokio::test]
async fn the_end_of_a_long_transcript_follows_the_publish_of_its_message() {
    let options =
        "--conversations=1 --without=prefetch,transactions --reduce-seconds=0 --timeout-factor=6";
    let (_, text) = fuzz(ignores::<basic::Ack>(), options).await;
    let (_, failure) = text.split_once("\nfailed: ").expect(&text);
    let id = failure.split('"').nth(1).expect(&text);
    let first = failure.lines().nth(1).expect(&text);
    assert!(
        first.starts_with("  | client") && first.contains(&format!("message_id={id:?}")),
        "{text}"
    );
}

#[tokio::test]
async fn a_command_that_kills_nothing_is_no_fault_of_the_broker() {
    let options = "--restart=true --conversations=1 --timeout-factor=0.6";
    let (status, text) = fuzz(nothing(), options).await;
    assert!(status == 3 && text.contains("did not kill"), "{text}");
    assert!(text.contains(" 0 failed"), "{text}");
}

#[tokio::test]
async fn a_broker_without_durable_queues_passes_no_run_with_restarts() {
    let refuses =
        refusing(|method| matches!(method, Method::QueueDeclare(declare) if declare.durable));
    let options = "--restart=true --conversations=1 --timeout-factor=6";
    let (status, text) = fuzz(refuses, options).await;
    assert!(
        status == 1 && text.contains("can check no restart"),
        "{text}"
    );
}

#[tokio::test]
async fn a_changed_body_is_reported_with_its_offset() {
    let flips = rewrites_body(MethodId::BASIC_GET_OK, |body| {
        body.iter_mut().skip(7).for_each(|byte| *byte ^= 1);
    });
    let options = "--jobs=1 --without=whole-messages --reduce-seconds=0 --timeout-factor=6";
    let (_, text) = fuzz(flips, options).await;
    assert!(text.contains("changed the body of a message"), "{text}");
    assert!(text.contains("first differs at offset 7;"), "{text}");
}

#[tokio::test]
async fn a_dead_broker_is_not_blamed_on_timing() {
    let broker = Broker::start().await.expect("a free port");
    let crash = Arc::new(Notify::new());
    let trigger = Arc::clone(&crash);
    let crashes = client(move |_, _: basic::Ack, _| trigger.notify_one());
    let inner = serve(broker.address(), crashes).await;
    let address = amqp_tests::address::reserved().to_string();
    let listener = TcpListener::bind(&address).await.expect("a free port");
    tokio::spawn(async move {
        let mut streams = JoinSet::new();
        loop {
            let (mut client, _) = tokio::select! {
                accepted = listener.accept() => accepted.expect("a connection"),
                () = crash.notified() => return,
            };
            let mut server = TcpStream::connect(inner).await.expect("the broker");
            streams.spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let url = format!("amqp://{address}");
    let (status, text) = program(&["fuzz", &url, "--jobs=1", "--timeout-factor=6"]).await;
    assert!(status == 3 && text.contains("not reduced: "), "{text}");
    assert!(!text.contains("depend on timing"), "{text}");
}
