//! The command `compare`, with brokers in memory on both sides.

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_codec::{Method, MethodId, basic, queue, table};
use amqp_tests::wrong::{
    Fault, frames, method_frame, misreads, rewrites, rewrites_properties, serve,
};
use tempfile::NamedTempFile;
use tokio::process::Command;

use crate::fuzz::{recorded, refusing};
use crate::program::{program, send};

pub(crate) async fn compare(line: &str) -> (i32, String) {
    let words = shlex::split(line).expect("a command line");
    let words = words.iter().map(String::as_str);
    program(&["compare"].into_iter().chain(words).collect::<Vec<_>>()).await
}

fn accept_file(lines: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(&file, lines).expect("a file");
    file
}

/// One sequence of each theme, with the suite's rights, another user and another virtual host.
#[tokio::test]
async fn equal_brokers_pass_and_what_one_lacks_is_named() {
    let rights = r"^(amqp-conformance\.|amq\.gen-|amq\.default$)";
    let rights = Permissions::new(rights, rights, rights).expect("a pattern");
    let shared = Broker::builder().virtual_host("v").user("app", "xyzzy");
    let shared = shared.permissions("app", "v", rights).start().await;
    let (shared, other) = (
        shared.expect("a port"),
        Broker::start().await.expect("a port"),
    );
    let (relay, declared) = recorded(&shared).await;
    let no_transactions = refusing(|method| matches!(method, Method::TxSelect(_)));
    let other = serve(other.address(), no_transactions).await;
    let urls = format!("amqp://app:xyzzy@{relay}/v --with amqp://{other}");
    let accepted = accept_file("feature");
    let options = format!("--seed 0 --sequences 10 --accept {:?}", accepted.path());
    let (status, text) = compare(&format!("{urls} {options}")).await;
    assert!(
        status == 0 && text.contains(": no difference in the features that both have\n"),
        "{text}"
    );
    assert!(text.contains("\nleft out transactions: "), "{text}");
    assert!(text.contains("a broker refuses it: transactions\n"));
    assert!(text.contains("\n10 sequences with ") && !text.contains("xyzzy"));
    assert_eq!(*declared.lock().expect("no panic"), [""; 0]);
}

#[tokio::test]
async fn each_kind_is_reduced_repeated_and_can_be_accepted() {
    let broker = Broker::builder().user("app", "xyzzy");
    let broker = broker
        .permissions("app", "/", Permissions::all())
        .start()
        .await;
    let broker = broker.expect("a port");
    let adds_header = rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.headers = Some(table! { "x<\x1b>" => 1 }.into());
    });
    let miscounts = rewrites(|ack: &mut basic::Ack| ack.delivery_tag += ack.delivery_tag / 3);
    let address = serve(serve(broker.address(), adds_header).await, miscounts).await;
    let folder = tempfile::tempdir().expect("a folder");
    let [json, xml, accepted] = ["json", "xml", "txt"].map(|name| folder.path().join(name));
    let url = format!("amqp://app:xyzzy@{address}");
    let run = format!("{url} --like 4.0 --seed 4 --sequences 6 --only confirms");
    let files = format!("--reduce-seconds 600 --json {json:?} --junit {xml:?}");
    let (status, text) = compare(&format!("{run} {files}")).await;
    assert_eq!(status, 1, "{text}");
    let [json, xml] = [json, xml].map(|path| std::fs::read_to_string(path).expect("a file"));
    for output in [&text, &json, &xml] {
        assert!(
            !output.contains("xyzzy") && !output.contains('\x1b'),
            "{output}"
        );
    }
    assert!(text.contains(r"x<\u{1b}>") && xml.contains(r"x&lt;\u{1b}&gt;"));

    let report: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let found = report["differences"].as_array().expect("a list");
    let kind = |index: usize| found[index]["kind"].as_str().expect("a text");
    assert_eq!([kind(0), kind(1)], ["confirms:confirms", "header:x___"]);
    assert_eq!(xml.matches("<failure ").count(), 2, "{xml}");
    let mut cases = xml.lines().filter(|line| line.contains("<testcase "));
    assert!(cases.all(|case| case.contains(" time=\"")), "{xml}");
    // A declaration with three publishes, or with a publish and a consumer; perhaps an exchange too.
    let steps = |index: usize| found[index]["steps"].as_array().expect("a list").len();
    assert!(steps(0) <= 5 && steps(1) <= 5, "{text}");

    let (_, case) = found[1]["repeat"]
        .as_str()
        .and_then(|line| line.split_once("%2F'"))
        .expect("a command");
    let (status, again) = compare(&format!("{url} {case}")).await;
    assert!(status == 1 && again.contains("\nheader:x___: "), "{again}");

    let lines = "# ours\r\n  confirms:confirms  # in 2 of 3\r\n\r\nany:X___\r\nqueues";
    std::fs::write(&accepted, lines).expect("a file");
    let (status, text) = compare(&format!("{run} --accept {accepted:?}")).await;
    assert!(
        status == 0 && text.contains("\naccepted: any:x___, in "),
        "{text}"
    );
    assert!(
        text.contains("\naccepted, but not seen: queues\n"),
        "{text}"
    );
}

pub(crate) async fn behind(fault: Fault) -> (Broker, SocketAddr) {
    let broker = Broker::start().await.expect("a port");
    let address = serve(broker.address(), fault).await;
    (broker, address)
}

#[tokio::test]
async fn a_feature_of_only_one_broker_leads_the_report_and_fails_the_run() {
    let (_first, first) = behind(refusing(|method| {
        matches!(method, Method::TxSelect(_) | Method::BasicRecover(_))
    }))
    .await;
    let (_second, second) =
        behind(refusing(|method| matches!(method, Method::BasicRecover(_)))).await;
    let run = format!("amqp://{first} --with amqp://{second} --seed 0 --sequences 1");
    let run = format!("{run} --only transactions,recover");

    let (status, text) = compare(&run).await;
    let lead = text.lines().nth(1).expect(&text);
    assert!(
        status == 1 && lead.ends_with("(--with) has transactions"),
        "{text}"
    );
    assert!(text.contains("\n  feature:transactions\n"), "{text}");
    assert!(
        text.contains("; --without transactions accepts that"),
        "{text}"
    );

    for (line, option, expected) in [
        ("feature:transactions", "", 0),
        ("any:transactions", "", 0),
        ("feature:recover", "", 1),
        ("answer:transactions", "", 1),
        ("feature:transactions", "--require-same-features", 1),
    ] {
        let file = accept_file(line);
        let (status, text) = compare(&format!("{run} --accept {:?} {option}", file.path())).await;
        assert_eq!(status, expected, "{line}: {text}");
        let is_accepted = text.contains(&format!("\naccepted: {line}\n"));
        assert_eq!(is_accepted, expected == 0, "{text}");
    }

    let (status, text) = compare(&format!(
        "{run} --require-same-features --without transactions"
    ))
    .await;
    assert!(status == 0 && text.contains(": no difference\n"), "{text}");
}

#[tokio::test]
async fn a_broker_without_queue_types_has_its_other_arguments_compared() {
    let (_broker, address) = behind(refusing(|method| {
        matches!(method, Method::QueueDeclare(declare) if declare.arguments.contains_key("x-queue-type"))
    }))
    .await;
    let run = "--like 4.0 --seed 0 --sequences 3 --only quorum,x-max-length,dead-letters --reduce-seconds 0";
    let (status, text) = compare(&format!("amqp://{address} {run}")).await;
    assert!(
        status == 1
            && text.contains(" has x-queue-type\n")
            && text.matches("\nleft out ").count() == 2,
        "{text}"
    );

    let strict = "--require-same-features --without x-queue-type";
    let (status, text) = compare(&format!("amqp://{address} {run} {strict}")).await;
    assert!(status == 0 && !text.contains("left out"), "{text}");

    let has_no_limit = misreads(|declare: &mut queue::Declare<'static>| {
        declare.arguments.remove("x-max-length");
    });
    let address = serve(address, has_no_limit).await;
    let (status, text) = compare(&format!("amqp://{address} {run}")).await;
    assert!(
        status == 1 && text.contains(" --without=x-queue-type"),
        "{text}"
    );
}

#[tokio::test]
async fn a_kind_is_never_a_bare_class() {
    let run = async |fault: Fault, accepted: &str| {
        let (_broker, address) = behind(fault).await;
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, accepted).expect("a file");
        let options = "--seed 0 --steps 1,2,3,4,5,6,7,8,9,10,11,12 --only= --reduce-seconds 0";
        compare(&format!(
            "amqp://{address} {options} --accept {:?}",
            file.path()
        ))
        .await
    };
    let miscounts =
        || rewrites(|ok: &mut queue::DeclareOk<'static>| ok.message_count += ok.consumer_count);
    let name = "messages:ready-after-basic.consume";

    let (status, text) = run(miscounts(), "").await;
    assert!(
        status == 1 && text.contains(&format!("\n  {name} ")),
        "{text}"
    );
    for accepted in [name, "messages"] {
        assert_eq!(run(miscounts(), accepted).await.0, 0, "{accepted}");
    }

    let loses = amqp_tests::wrong::drops(MethodId::BASIC_DELIVER);
    let (status, text) = run(loses, name).await;
    assert!(
        status == 1 && text.contains("\n  messages:after-basic.consume "),
        "{text}"
    );
}

#[tokio::test]
async fn a_sequence_counts_once_for_a_kind() {
    let adds_headers = rewrites_properties(MethodId::BASIC_DELIVER, |properties| {
        properties.headers = Some(table! { "x-a" => 1, "x-b" => 1, "x-c" => 1 }.into());
    });
    let (_broker, address) = behind(adds_headers).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "header").expect("a file");
    let options = format!("--seed 0 --sequences 2 --only= --accept {:?}", file.path());
    let (status, text) = compare(&format!("amqp://{address} {options}")).await;
    assert!(
        status == 0 && text.contains("\naccepted: header, in 2 of 2\n"),
        "{text}"
    );
}

/// Like LavinMQ, this broker refuses each method with a name that is not ASCII. It also refuses to
/// delete exchanges. A bad argument draws the 406 from the broker behind it.
#[tokio::test]
async fn only_what_is_really_left_is_named() {
    let refused = queue::Declare {
        queue: amqp_codec::short!("refused"),
        durable: true,
        arguments: table! { "x-max-length" => -1 },
        ..Default::default()
    };
    let (_broker, address) = behind(frames(move |frame, out| {
        let is_refused = match frame.method() {
            Some(Method::QueueDeclare(declare)) => !declare.queue.as_bytes().is_ascii(),
            Some(Method::QueueDelete(delete)) => !delete.queue.as_bytes().is_ascii(),
            method => matches!(method, Some(Method::ExchangeDelete(_))),
        };
        match is_refused {
            true => out.tell_server(&method_frame(frame.channel, &refused)),
            false => out.tell_server(&frame),
        }
    }))
    .await;

    let (_, text) = compare(&format!(
        "amqp://{address} --seed 17 --sequences 1 --only= --reduce-seconds 0"
    ))
    .await;
    let (report, _) = text.split_once("\n\n").expect(&text);
    assert!(text.contains("ουρά\" durable"), "{text}");
    assert!(
        report.contains("\n  exchange ") && !report.contains("\n  queue "),
        "{text}"
    );
}

#[tokio::test]
async fn what_cannot_be_compared() {
    let broker = Broker::start().await.expect("a port");
    let url = broker.url();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "order\nxyzzy").expect("a file");
    let accept = format!("--accept {:?}", file.path());
    let stranger = format!("--with amqp://nobody@{}", broker.address());
    for (options, expected, words) in [
        (
            &accept[..],
            2,
            "line 2: a kind begins with one of messages, ",
        ),
        ("--json /", 2, "error: /: "),
        ("--json same --junit same", 2, "two options name this file"),
        ("--accept amqp://app:xyzzy@host", 2, "not a URL"),
        ("--without queues", 2, "the features are quorum, "),
        (&stranger, 3, "refuses the user nobody"),
        (
            "--like 4.0 --seed 0 --steps 999",
            1,
            "the run proves nothing",
        ),
        ("--generator 0.1.6", 2, "possible values: 0.1.7"),
    ] {
        let (status, text) = compare(&format!("{url} {options}")).await;
        assert!(status == expected && text.contains(words), "{text}");
        assert!(!text.contains("xyzzy"), "{text}");
    }
}

/// In seed 4215470556, step 1 declares a queue, which is refused, and step 2 would publish to it.
#[tokio::test]
async fn steps_pass_only_if_each_is_played_as_its_command_means_it() {
    let broker = Broker::start().await.expect("a port");
    let refused = "--seed=4215470556 --only= --steps=1";
    for (options, expected, words) in [
        (refused.to_owned(), 0, ": no difference\n"),
        (
            format!("{refused} --generator=0.1.7"),
            0,
            ": no difference\n",
        ),
        (format!("{refused},999"), 1, "has no step 999"),
        (format!("{refused},0 --generator=0.1.7"), 1, "has no step 0"),
        (
            format!("{refused},2"),
            1,
            "step 2 of seed 4215470556 has played nothing",
        ),
    ] {
        let (status, text) = compare(&format!("{} --like=4.0 {options}", broker.url())).await;
        assert!(status == expected && text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn a_run_that_is_cut_short_says_why_and_cleans_up() {
    for (expected, words) in [
        (1, "was interrupted"),
        (3, "has an alarm"),
        (3, "went down"),
    ] {
        let broker = Broker::start().await.expect("a port");
        let (relay, declared) = recorded(&broker).await;
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"));
        command.args(["compare", &format!("amqp://{relay}")]);
        command.args(["--like=4.0", "--seconds=600", "--jobs=2"]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().expect("it starts");
        let is_at_work = || format!("{:?}", declared.lock().expect("no panic")).contains("-q0");
        while !is_at_work() {
            assert!(child.try_wait().expect("a child").is_none());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        match words {
            "was interrupted" => send("-TERM", &child).await,
            "has an alarm" => broker.block("a\n  repeat: touch x\n::error::b"),
            _ => broker.stop().await,
        }
        let output = child.wait_with_output().await.expect("it ends");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(expected) && text.contains(words),
            "{text}"
        );
        assert!(!text.contains("\n::error"), "{text}");
        assert!(expected == 3 || declared.lock().expect("no panic").is_empty());
    }
}

/// Each broker makes other names, and each gets its own ones back.
#[tokio::test]
async fn a_name_that_the_broker_has_made_is_sent_back_to_it() {
    let broker = Arc::new(Broker::start().await.expect("a port"));
    let maker = Arc::clone(&broker);
    let refuses_its_own = refusing(move |method| {
        matches!(method, Method::QueuePurge(purge) if purge.queue.as_bytes().starts_with(b"amq.gen-")
            && maker.queue(&purge.queue.to_string()).exists())
    });
    let address = serve(broker.address(), refuses_its_own).await;
    let options = "--like 4.0 --seed 52 --sequences 1 --only purge,server-named-queues";
    let (status, text) = compare(&format!("amqp://{address} {options}")).await;
    assert!(
        status == 1 && text.contains(": 1 kind of difference"),
        "{text}"
    );
    assert!(text.contains(r#"queue.purge queue="amq.gen""#), "{text}");
}

#[tokio::test]
async fn what_is_known_to_harm_a_broker_is_left_out() {
    let renames = rewrites(|start: &mut amqp_codec::connection::Start<'static>| {
        start.server_properties = table! { "product" => "garagemq", "version" => "0.1" };
    });
    let (_broker, address) = behind(renames).await;
    let run = format!("amqp://{address} --like 4.0 --seed 0 --steps 1,2,3 --reduce-seconds 0");

    let (_, text) = compare(&run).await;
    assert!(
        text.contains("\nleft out rare-types: garagemq 0.1: it is known"),
        "{text}"
    );
    assert!(text.contains("because it would harm a broker: rare-types\n"));
    let (_, text) = compare(&format!("{run} --only rare-types")).await;
    assert!(!text.contains("left out"), "{text}");
}
