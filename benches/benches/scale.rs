//! The cost of a frame with many open channels, of many consumers on a channel, of idle connections,
//! and of a returned message with many publishes in flight, with targets.
//!
//! `cargo bench -p amqp-benches --bench scale -- --check` fails when a target is missed. Without `--bench`, which
//! `cargo bench` adds, everything runs once with few channels and connections, to test the program itself.

#![expect(clippy::print_stdout, reason = "its output is its answer")]

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::thread;

use amqp_benches::load::Failure;
use amqp_benches::load::scale::Idle;
use amqp_benches::measure::{self, BrokerProcess, Load};
use amqp_client::codec::{ReplyCode, basic, content};
use amqp_client::{ConfirmOptions, Connection, Message, Outcome};
use amqp_tests::Peer;
use clap::Parser;
use cpu_time::ThreadTime;
use tokio::runtime;

const PROGRAM: &str = env!("CARGO_BIN_EXE_scale-load");

/// How many times the instructions of a message with one open channel a message with many may need.
const MAX_RATIO: f64 = 1.1;
/// Or how many more instructions a message may need. Each batch sets the confirm deadline once for each channel in it, for
/// about 200 instructions. With a message on each channel in turn, every message pays for that.
const MAX_MORE: f64 = 250.0;
/// How many times the instructions ten times the consumers may need.
const MAX_CONSUMER_GROWTH: f64 = 13.0;
/// Bytes of memory for an idle connection.
const MAX_MEMORY: f64 = 64.0 * 1024.0;
/// The part of one processor that all idle connections may use, with a heartbeat every two seconds.
const MAX_CPU: f64 = 0.03;
/// Microseconds of processor time for a returned message, from the socket to its outcome.
const MAX_RETURN: f64 = 10.0;
/// One of this many publishes in flight is returned.
const RETURNED: usize = 5;

/// Measures many channels and many connections.
#[derive(Parser)]
struct Options {
    /// Fail when a target is missed.
    #[arg(long)]
    check: bool,
    /// The number of open channels.
    #[arg(long, default_value_t = 2_000)]
    channels: usize,
    /// The number of consumers on one channel, which is compared with a tenth of it.
    #[arg(long, default_value_t = 5_000)]
    consumers: u64,
    /// The number of idle connections.
    #[arg(long, default_value_t = 1_000)]
    connections: usize,
    /// Publishes in flight while messages are returned.
    #[arg(long, default_value_t = 50_000)]
    in_flight: usize,
    /// Messages in the shorter of the two runs whose instructions are counted.
    #[arg(long, default_value_t = 20_000)]
    counted: u64,
    /// Added by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<ExitCode, Failure> {
    let mut options = amqp_benches::command_line::parse::<Options>();
    if !options.bench {
        options.channels = 20;
        options.consumers = 20;
        options.connections = 20;
        options.in_flight = 500;
        options.counted = 2_000;
    }
    measure::find_valgrind()?;
    let broker = BrokerProcess::start(Path::new(env!("CARGO_BIN_EXE_null-broker")), 1)?;
    let channels = channels(&options, &broker)?;
    println!();
    let consumers = consumers(options.consumers, &broker)?;
    println!();
    let connections = connections(&options, &broker)?;
    println!();
    let returns = returns(options.in_flight)?;
    // With few channels and connections, as in a test of the program, the targets do not apply.
    let fine = !options.bench || (channels && consumers && connections && returns);
    if !fine {
        println!("\nover target: marked with `!`");
    }
    Ok(if fine || !options.check {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Prints the cost of messages with one and with many channels. Returns whether the ratios are within the target.
fn channels(options: &Options, broker: &BrokerProcess) -> Result<bool, Failure> {
    let many = options.channels;
    println!("| instructions for each message, 16 B | 1 channel | {many} channels | ratio |");
    println!("|---|---|---|---|");
    let mut fine = true;
    for (work, args) in [
        (
            "confirmed publish, on the last",
            &["publish", "--traffic", "on-last"][..],
        ),
        (
            "confirmed publish, on all in turn",
            &["publish", "--traffic", "on-all"],
        ),
        ("consume on the last, a consumer on each", &["consume"]),
    ] {
        let one = instructions(options, broker, args, 1)?;
        let with_many = instructions(options, broker, args, many)?;
        let ratio = with_many / one;
        let over = ratio > MAX_RATIO && with_many - one > MAX_MORE;
        fine &= !over;
        let mark = if over { " !" } else { "" };
        println!("| {work} | {one:.0} | {with_many:.0} | {ratio:.3}{mark} |");
    }
    println!("target: a ratio of at most {MAX_RATIO}, or at most {MAX_MORE} instructions more");
    Ok(fine)
}

fn instructions(
    options: &Options,
    broker: &BrokerProcess,
    args: &[&str],
    channels: usize,
) -> Result<f64, Failure> {
    let [channels, address] = [channels.to_string(), broker.address().to_string()];
    let more = ["--channels", &channels, "--address", &address];
    let load = Load {
        program: PROGRAM.into(),
        args: args.iter().chain(&more).map(ToString::to_string).collect(),
    };
    measure::per_message(options.counted, |count| load.instructions(count))
}

/// Prints how the cost of consumers grows with their number. Returns whether that is within the target.
fn consumers(many: u64, broker: &BrokerProcess) -> Result<bool, Failure> {
    let address = broker.address().to_string();
    let load = Load {
        program: PROGRAM.into(),
        args: vec!["start-and-end".into(), "--address".into(), address],
    };
    let few = many / 10;
    // The process and its connection would otherwise hide some of the growth.
    let fixed = load.instructions(0)?;
    let with_few = load.instructions(few)?.saturating_sub(fixed);
    let with_many = load.instructions(many)?.saturating_sub(fixed);

    let ratio = with_many as f64 / with_few as f64;
    let fine = ratio <= MAX_CONSUMER_GROWTH;
    let mark = if fine { "" } else { " !" };
    println!("| instructions, one channel | {few} consumers | {many} consumers | ratio |");
    println!("|---|---|---|---|");
    println!("| start, take, ack, close | {with_few} | {with_many} | {ratio:.1}{mark} |");
    println!("target: a ratio of at most {MAX_CONSUMER_GROWTH}");
    Ok(fine)
}

/// Prints the cost of idle connections. Returns whether it is within the targets.
fn connections(options: &Options, broker: &BrokerProcess) -> Result<bool, Failure> {
    let [count, address] = [
        options.connections.to_string(),
        broker.address().to_string(),
    ];
    let mut command = Command::new(PROGRAM);
    command.args(["idle", "--connections", &count, "--address", &address]);
    let mut measure = || -> Result<Idle, Failure> {
        let output = command.output()?;
        let idle = String::from_utf8_lossy(&output.stdout)
            .lines()
            .find_map(Idle::parse);
        Ok(idle.ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())?)
    };
    let mut idle = measure()?;
    // The best of three runs, because other programs may use the machine.
    for _ in 0..2 {
        if idle.cpu > MAX_CPU {
            let again = measure()?;
            idle.cpu = idle.cpu.min(again.cpu);
        }
    }
    let over = [
        idle.memory > MAX_MEMORY,
        idle.cpu > MAX_CPU,
        idle.threads > 0,
    ];
    let [memory, cpu, threads] = over.map(|over| if over { " !" } else { "" });
    println!("| {count} idle connections | measured | target |");
    println!("|---|---|---|");
    println!(
        "| KiB of memory, each | {:.1}{memory} | {:.0} |",
        idle.memory / 1024.0,
        MAX_MEMORY / 1024.0
    );
    println!("| threads, all | {}{threads} | 0 |", idle.threads);
    println!(
        "| % of a processor, all | {:.2}{cpu} | {:.0} |",
        idle.cpu * 100.0,
        MAX_CPU * 100.0
    );
    Ok(over == [false; 3])
}

/// Prints the cost of a returned message with many publishes in flight. Returns whether it is within the target.
fn returns(in_flight: usize) -> Result<bool, Failure> {
    let (uri_sender, uri) = mpsc::channel();
    let (all_sent, is_all_sent) = tokio::sync::oneshot::channel();
    let (go_on, may_go_on) = mpsc::channel();
    let peer = thread::spawn(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let listener = Peer::listen().await;
            uri_sender.send(listener.uri()).expect("a client");
            let mut peer = listener.accept().await;
            peer.handshake(Default::default()).await;
            let on = peer.open_confirm_channel().await;
            let mut bytes = Vec::new();
            for tag in 1..=in_flight {
                let publish = peer.expect_publish().await;
                if tag % RETURNED == 0 {
                    let method = basic::Return {
                        reply_code: ReplyCode::NO_ROUTE,
                        ..Default::default()
                    };
                    let (properties, body) = (&publish.properties, &publish.body);
                    content::encode(on, &method, properties, body, 4096, &mut bytes)
                        .expect("a return");
                    let ack = basic::Ack {
                        delivery_tag: tag as u64,
                        ..Default::default()
                    };
                    amqp_client::codec::frame::encode_method(on, &ack, &mut bytes).expect("an ack");
                }
            }
            all_sent.send(()).expect("a client");
            may_go_on.recv().expect("a client");
            peer.send_bytes(bytes).await;
            while !peer.next().await.is_end() {}
        });
    });
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let cost = runtime.block_on(async {
        let connection = Connection::open(uri.recv()?).await?;
        let options = ConfirmOptions::default().max_in_flight(in_flight);
        let channel = connection.open_channel().await?;
        let channel = channel.confirm_select_with(options).await?;
        let (mut returned, mut others) = (Vec::new(), Vec::new());
        for tag in 1..=in_flight {
            let message = Message::new("x").mandatory();
            let confirm = channel.publish("", "nowhere", message).await?;
            match tag % RETURNED {
                0 => returned.push(confirm),
                _ => others.push(confirm),
            }
        }
        is_all_sent.await?;
        let began = ThreadTime::try_now()?;
        go_on.send(())?;
        let count = returned.len();
        for confirm in returned {
            match confirm.await {
                Outcome::Returned(_) => {}
                other => return Err(Failure::from(format!("{other:?}"))),
            }
        }
        Ok(began.elapsed().as_secs_f64() * 1e6 / count as f64)
    });
    drop(runtime);
    let cost = cost?;
    peer.join().map_err(|_| "the peer has panicked")?;
    let fine = cost <= MAX_RETURN;
    let mark = if fine { "" } else { " !" };
    println!("| a return with {in_flight} publishes in flight | measured | target |");
    println!("|---|---|---|");
    println!("| µs of a processor | {cost:.2}{mark} | {MAX_RETURN:.0} |");
    Ok(fine)
}
