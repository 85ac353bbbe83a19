//! Brokers that are strange in one way: what is strange is named, and no other check is blamed.
//!
//! Each is put to another eighth of the suite, and to the checks that have to name it; with `AMQP_CONFORMANCE=long` to the
//! whole suite.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{
    Frame, Limits, MethodId, OwnedFrame, ReplyCode, basic, channel, connection, exchange, frame,
    queue,
};
use amqp_conformance::control::Control;
use amqp_conformance::incident::Lost;
use amqp_conformance::report::{self, CheckResult};
use amqp_conformance::runner::{self, Found, Options};
use amqp_conformance::{Profile, Target, Verdict, checks};
use amqp_tests::proxy::{Ending, Plan};
use amqp_tests::{Broker, Proxy, Version};
use libtest_mimic::{Failed, Trial};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use amqp_tests::wrong::{
    Action, Fault, Out, Passing, Unit, client, drops, fault, frames, method_frame, rewrites, serve,
    typed,
};

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = vec![
        trial("strange/no-exchanges-of-its-own", no_exchanges_of_its_own),
        trial("strange/leaves-tcp-open", leaves_tcp_open),
        trial("strange/no-capabilities", no_capabilities),
        trial("strange/takes-the-header-in-one-piece", header_in_one_piece),
        trial("strange/wedged-by-a-queue-with-a-consumer", wedged),
        trial(
            "strange/wedged-by-a-check-that-declares-nothing",
            wedged_unnoticed,
        ),
        trial("strange/crashed-by-an-unknown-class", crashed),
        trial("strange/slow-to-give-out-messages", slow_gets),
        trial("strange/answers-no-close", answers_no_close),
        trial("strange/takes-no-large-bodies", takes_no_large_bodies),
        trial("strange/takes-its-time-to-route", routes_late),
    ];
    trials.extend(allowed().map(|(name, fault, checks)| {
        trial(name, async move || {
            let address = serve(node().await, Arc::clone(&fault)).await;
            let wanted = |_: usize, name: &str| checks.contains(&name);
            blamed(&run_those(address, &Options::default(), wanted).await, &[])
        })
    }));
    trials
}

/// What the specification allows, though RabbitMQ does something else: these checks pass all the same.
fn allowed() -> [(&'static str, Fault, &'static [&'static str]); 3] {
    [
        (
            "strange/says-nothing-before-the-connection-is-open",
            fault(|| {
                let mut opened = false;
                move |passing, out: &mut Out| {
                    let id = match &passing {
                        Passing::Server(unit) => unit.id(),
                        _ => None,
                    };
                    opened |= id == Some(MethodId::CONNECTION_OPEN_OK);
                    match id {
                        Some(MethodId::CONNECTION_CLOSE) if !opened => out.act(Action::Cut),
                        _ => out.pass(passing),
                    }
                }
            }),
            &[
                "connection.open/name-of-255-octets-refused",
                "connection.open/name-not-utf-8-refused",
                "connection.open/name-with-odd-characters-refused",
                "handshake/missing-vhost-refused",
            ],
        ),
        (
            "strange/speaks-other-protocols-too",
            fault(|| {
                |passing, out: &mut Out| match passing {
                    Passing::ClientBytes(bytes) if bytes.starts_with(b"GET ") => {
                        let answer = b"HTTP/1.1 400 Bad Request\r\n\r\n";
                        out.act(Action::ToClient(answer.to_vec()));
                    }
                    Passing::ClientBytes(bytes) if bytes == b"AMQP\x01\x01\x00\x0A" => {
                        out.act(Action::ToClient(bytes));
                    }
                    passing => out.pass(passing),
                }
            }),
            &[
                "handshake/http-answered-by-own-header",
                "handshake/version-0-10",
            ],
        ),
        (
            "strange/refuses-with-codes-of-its-own",
            rewrites(|it: &mut channel::Close<'static>| {
                if it.reply_code == ReplyCode::PRECONDITION_FAILED {
                    it.reply_code = ReplyCode::ACCESS_REFUSED;
                }
            }),
            &[
                "exchange.declare/other-arguments-refused",
                "exchange.declare/other-durability-refused",
                "exchange.declare/other-type-refused",
                "queue.declare/no-wait-fails-all-the-same",
                "queue.declare/other-arguments-refused",
                "queue.declare/other-durability-refused",
            ],
        ),
    ]
}

fn trial(name: &'static str, run: impl AsyncFn() -> Result<(), Failed> + Send + 'static) -> Trial {
    Trial::test(name, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(run())
    })
}

async fn node() -> SocketAddr {
    Broker::shared(Version::V4_0).await.address()
}

/// Runs an eighth of the suite and what is `named`.
async fn run(address: SocketAddr, options: &Options, eighth: usize, named: &[&str]) -> Found {
    let long = std::env::var_os("AMQP_CONFORMANCE").is_some_and(|it| it == "long");
    // These brokers share one node, which cannot start quorum queues and streams for all of them at once.
    let scripted = |name: &str| {
        ["queue.classic/", "queue.quorum/", "queue.stream/"]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let wanted = |at: usize, name: &str| {
        !scripted(name) && (long || at % 8 == eighth || named.contains(&name))
    };
    run_those(address, options, wanted).await
}

/// Runs the checks that are wanted, by place and name, with the profile of the node.
async fn run_those(
    address: SocketAddr,
    options: &Options,
    wanted: impl Fn(usize, &str) -> bool,
) -> Found {
    let target = Target::parse(&format!("amqp://{address}")).expect("an address makes a URL");
    let all = checks::all();
    let profile = Profile::load("rabbitmq-4.0", &all).expect("a built-in profile");
    let all = all.into_iter().enumerate();
    let checks = all.filter(|(at, check)| wanted(*at, check.name));
    let checks = checks.map(|(_, check)| Rc::new(check)).collect();
    // A busy machine makes a node slow: that is not what these brokers are to be blamed for.
    let options = Options {
        timeout_factor: 3.0,
        ..options.clone()
    };
    runner::run(checks, &target, Some(&profile), &options, |_| {}).await
}

/// These checks must be all that do not pass, or deviate as the node is known to.
fn blamed(found: &Found, culprits: &[&str]) -> Result<(), Failed> {
    let failures: Vec<&CheckResult> = found
        .results
        .iter()
        .filter(|it| it.verdict.fails(true))
        .collect();
    let names: BTreeSet<&str> = failures.iter().map(|it| it.check.as_str()).collect();
    if names == culprits.iter().copied().collect() {
        return Ok(());
    }
    let reports = report::causes(failures.into_iter()).join("\n");
    Err(format!("blamed: {names:?}, not {culprits:?}\n{reports}").into())
}

fn result<'a>(found: &'a Found, check: &str) -> &'a CheckResult {
    let result = found.results.iter().find(|it| it.check == check);
    result.expect("a check of that name")
}

async fn no_exchanges_of_its_own() -> Result<(), Failed> {
    const MISSING: amqp_codec::ShortStr<'static> = amqp_codec::short!("amqp-conformance.missing");
    let fault = fault(|| {
        |passing, out: &mut Out| {
            let Passing::Client(frame) = passing else {
                return out.pass(passing);
            };
            let own = |name: &amqp_codec::ShortStr<'_>| name.as_bytes().starts_with(b"amq.");
            if let Some(it) = typed::<exchange::Declare<'static>>(&frame)
                && it.passive
                && own(&it.exchange)
            {
                let declare = exchange::Declare {
                    exchange: MISSING,
                    ..it
                };
                out.tell_server(&method_frame(frame.channel, &declare));
            } else if let Some(it) = typed::<queue::Bind<'static>>(&frame)
                && own(&it.exchange)
            {
                let bind = queue::Bind {
                    exchange: MISSING,
                    ..it
                };
                out.tell_server(&method_frame(frame.channel, &bind));
            } else if let Some(it) = typed::<basic::Publish<'static>>(&frame)
                && own(&it.exchange)
            {
                let publish = basic::Publish {
                    exchange: MISSING,
                    ..it
                };
                out.tell_server(&method_frame(frame.channel, &publish));
            } else {
                out.tell_server(&frame);
            }
        }
    });
    let culprits = [
        "exchange/amq-direct-is-there",
        "exchange/amq-fanout-is-there",
        "exchange/amq-headers-is-there",
        "exchange/amq-match-is-there",
        "exchange/amq-topic-is-there",
    ];
    let address = serve(node().await, fault).await;
    let found = run(address, &Options::default(), 0, &culprits).await;
    blamed(&found, &culprits)
}

async fn leaves_tcp_open() -> Result<(), Failed> {
    let fault = fault(|| {
        let mut closed = false;
        move |passing, out: &mut Out| {
            let frame = match &passing {
                Passing::Client(frame) => Some(frame),
                Passing::Server(unit) => unit.frames.first(),
                _ => None,
            };
            closed |= frame.is_some_and(|it| typed::<connection::CloseOk>(it).is_some());
            if !(closed && matches!(passing, Passing::ServerEnd)) {
                out.pass(passing);
            }
        }
    });
    const NAMES_IT: &str = "connection.close/end-of-the-stream";
    let address = serve(node().await, fault).await;
    let found = run(address, &Options::default(), 1, &[NAMES_IT]).await;
    blamed(&found, &[])?;
    let named = result(&found, NAMES_IT);
    match named.observed.as_deref() {
        Some("the broker leaves its side open") => Ok(()),
        observed => Err(format!("{observed:?} was observed").into()),
    }
}

async fn no_capabilities() -> Result<(), Failed> {
    let fault = rewrites(|it: &mut connection::Start<'static>| {
        it.server_properties.remove("capabilities");
    });
    const NAMES_IT: &str = "handshake/capabilities-announced";
    let address = serve(node().await, fault).await;
    let found = run(address, &Options::default(), 2, &[NAMES_IT]).await;
    blamed(&found, &[NAMES_IT])
}

async fn header_in_one_piece() -> Result<(), Failed> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let node = node().await;
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut server = TcpStream::connect(node).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                let mut header = [0; 8];
                let whole = tokio::select! {
                    // One read has to have all of it.
                    octets = client.peek(&mut header) => octets? == 8,
                    // The node does not wait for ever.
                    _ = server.readable() => true,
                };
                if whole {
                    copy_bidirectional(&mut client, &mut server).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    let options = Options {
        chop: true,
        ..Options::default()
    };
    let culprit = ["handshake/header-octet-by-octet"];
    blamed(&run(address, &options, 3, &culprit).await, &culprit)
}

/// Whoever restarts it undoes what happened to it.
fn restarts(lost: &watch::Sender<bool>) -> Options {
    let lost = lost.clone();
    let restart = move |_, _| {
        lost.send_replace(false);
        async { Ok(()) }
    };
    Options {
        restart: Some(Control::new(restart)),
        ..Options::default()
    }
}

/// The checks have to be known as culprits, by what they did to the broker.
fn brought_down(found: &Found, lost: Lost, culprits: &[&str]) -> Result<(), Failed> {
    blamed(found, culprits)?;
    let known = |culprit: &str| {
        let mut incidents = found.incidents.iter();
        incidents.any(|it| it.culprits.iter().any(|it| it == culprit))
    };
    for culprit in culprits {
        let result = result(found, culprit);
        if result.found != Some(lost.to_string()) || !known(culprit) {
            return Err(format!("{:?}\n{}", found.incidents, report::failure(result)).into());
        }
    }
    Ok(())
}

/// Queues and messages are what a wedged broker does not know any more; it goes on talking about other things.
fn hears_when_wedged(frame: &OwnedFrame) -> bool {
    let class = frame.method().map(|it| it.id().class);
    !matches!(class, Some(50 | 60)) && frame.kind == frame::METHOD
}

/// Nobody restarts it: the check that did it passes, and is among those that can have done it.
async fn wedged_unnoticed() -> Result<(), Failed> {
    let wedged = watch::Sender::new(false);
    let fault = frames(move |frame, out| {
        if !*wedged.borrow() || hears_when_wedged(&frame) {
            out.tell_server(&frame);
        }
        if typed::<channel::Flow>(&frame).is_some() {
            wedged.send_replace(true);
        }
    });
    let culprit = "channel.flow/active-answered";
    let checks = [
        "basic.get/empty",
        culprit,
        "queue.purge/removes-what-is-ready",
    ];
    let options = Options {
        jobs: 1,
        patience: Some(Duration::ZERO),
        ..Options::default()
    };
    let address = serve(node().await, fault).await;
    let found = run_those(address, &options, |_, name| checks.contains(&name)).await;
    let [incident] = found.incidents.as_slice() else {
        return Err(format!("not one incident: {:?}", found.incidents).into());
    };
    let named = incident.under_way.iter().chain(&incident.later);
    let unknown = result(&found, culprit).found.as_deref() == Some(runner::UNDER_WAY);
    match named.clone().any(|it| it == culprit) && unknown {
        true => Ok(()),
        false => Err(format!("{incident}\n{}", report::failure(result(&found, culprit))).into()),
    }
}

async fn wedged() -> Result<(), Failed> {
    let wedged = watch::Sender::new(false);
    let options = restarts(&wedged);
    let fault: Fault = fault(move || {
        let wedged = wedged.clone();
        let mut consumed = BTreeSet::new();
        move |passing, out: &mut Out| {
            let Passing::Client(frame) = passing else {
                return out.pass(passing);
            };
            if let Some(consume) = typed::<basic::Consume<'static>>(&frame) {
                consumed.insert(consume.queue.to_string());
            }
            if !*wedged.borrow() || hears_when_wedged(&frame) {
                out.tell_server(&frame);
            }
            if let Some(delete) = typed::<queue::Delete<'static>>(&frame)
                && !delete.if_unused
                && consumed.contains(&delete.queue.to_string())
            {
                wedged.send_replace(true);
            }
        }
    });
    // Each of these deletes a queue on the connection that has consumed from it.
    let culprits = [
        "basic.cancel/after-the-queue-is-gone",
        "basic.cancel/from-the-server-when-the-queue-goes",
        "basic.cancel/not-from-the-server-without-the-capability",
        "queue.race/bind",
        "queue.race/commit",
        "queue.race/consume",
        "queue.race/get",
        "queue.race/publish",
        "queue.race/purge",
        "queue.race/settle",
        "queue.race/successor-of-an-exclusive-queue",
    ];
    let address = serve(node().await, fault).await;
    let found = run(address, &options, 4, &culprits).await;
    brought_down(&found, Lost::StoppedServing, &culprits)
}

async fn crashed() -> Result<(), Failed> {
    let down = watch::Sender::new(false);
    let options = restarts(&down);
    let receiver = down.subscribe();
    let fault = fault(move || {
        let down = down.clone();
        move |passing, out: &mut Out| match &passing {
            Passing::Client(frame)
                if frame.kind == frame::METHOD && frame.payload.starts_with(&[3, 231]) =>
            {
                down.send_replace(true);
            }
            _ => out.pass(passing),
        }
    });
    let address = goes_down(fault, receiver).await;
    let culprit = ["framing/unknown-class"];
    let found = run(address, &options, 5, &culprit).await;
    brought_down(&found, Lost::WentDown, &culprit)
}

/// A broker with this fault. While it is `down` every connection ends, and new ones do at once.
async fn goes_down(fault: Fault, mut down: watch::Receiver<bool>) -> SocketAddr {
    let proxy = Proxy::start(node().await).await;
    let (address, is_down) = (proxy.address(), down.clone());
    proxy.hook(move || fault());
    proxy.plan_every(move |_| {
        let mut plan = Plan::default();
        if *is_down.borrow() {
            plan.to_server = plan.to_server.cut_at(0, Ending::Close);
        }
        plan
    });
    tokio::spawn(async move {
        while down.changed().await.is_ok() {
            if *down.borrow() {
                proxy.cut_all(Ending::Close);
            }
        }
    });
    address
}

/// It goes on serving, and what the others leave behind is deleted all the same.
async fn answers_no_close() -> Result<(), Failed> {
    let address = serve(node().await, drops(MethodId::CONNECTION_CLOSE_OK)).await;
    let culprit = "connection.close/answered";
    let innocent = [
        "basic.get/empty",
        "exchange.declare/passive-finds",
        "queue.declare/equivalent-again",
    ];
    let wanted = |_: usize, name: &str| name == culprit || innocent.contains(&name);
    let found = run_those(address, &Options::default(), wanted).await;
    if !found.incidents.is_empty() {
        return Err(format!("{:?}", found.incidents).into());
    }
    blamed(&found, &[culprit])
}

/// The first basic.get after a publish finds nothing: the message is still under way to its queue.
async fn routes_late() -> Result<(), Failed> {
    let fault = fault(|| {
        let (mut under_way, mut closed) = (false, false);
        move |passing, out: &mut Out| {
            if let Passing::Server(unit) = &passing {
                let closes = [MethodId::CHANNEL_CLOSE, MethodId::CONNECTION_CLOSE];
                closed |= unit.id().is_some_and(|id| closes.contains(&id));
            }
            let Passing::Client(frame) = passing else {
                return out.pass(passing);
            };
            // What comes after an error is not answered.
            if under_way && !closed && typed::<basic::Get<'static>>(&frame).is_some() {
                under_way = false;
                let empty = basic::GetEmpty::default();
                out.tell_client(&Unit::method(frame.channel, &empty));
            } else {
                under_way |= typed::<basic::Publish<'static>>(&frame).is_some();
                out.tell_server(&frame);
            }
        }
    });
    let got = ["basic.get/content-comes-back", "routing.direct/empty-key"];
    let address = serve(node().await, fault).await;
    let found = run(address, &Options::default(), 7, &got).await;
    blamed(&found, &[])
}

/// A server may refuse them.
async fn takes_no_large_bodies() -> Result<(), Failed> {
    let fault = fault(|| {
        let mut refused = false;
        move |passing, out: &mut Out| {
            let Passing::Client(frame) = passing else {
                return out.pass(passing);
            };
            if let Ok(Frame::Header { header, .. }) = frame.decode(&Limits::default())
                && header.body_size > 1 << 20
            {
                refused = true;
                let close = channel::Close {
                    reply_code: ReplyCode::CONTENT_TOO_LARGE,
                    ..Default::default()
                };
                out.tell_client(&Unit::method(frame.channel, &close));
            }
            if !refused || frame.channel == 0 {
                out.tell_server(&frame);
            }
        }
    });
    let large = ["limits/body-of-4-mib", "limits/body-of-many-full-frames"];
    let wanted = |_: usize, name: &str| name.starts_with("limits/body-");
    let address = serve(node().await, fault).await;
    let found = run_those(address, &Options::default(), wanted).await;
    blamed(&found, &large)?;
    match large.map(|check| result(&found, check).verdict) {
        [Verdict::Unimplemented, Verdict::Unimplemented] => Ok(()),
        verdicts => Err(format!("{verdicts:?}").into()),
    }
}

async fn slow_gets() -> Result<(), Failed> {
    let fault = client(|channel, get: basic::Get<'static>, out| {
        out.act(Action::Wait(Duration::from_millis(50)));
        out.tell_server(&method_frame(channel, &get));
    });
    let address = serve(node().await, fault).await;
    let in_bulk = [
        "queue/messages-in-order",
        "channel.close/publishes-before-it-count",
        "connection.close/what-went-before-counts",
    ];
    let found = run(address, &Options::default(), 6, &in_bulk).await;
    blamed(&found, &[])
}
