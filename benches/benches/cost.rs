//! The cost of one confirmed publish and one delivery for a client, measured against the null broker, as a table with
//! limits.
//!
//! `cargo bench -p amqp-benches --bench cost -- --check` measures in the shortest possible time,
//! and fails above a limit. Without `--bench`, which `cargo bench` adds, everything runs once and
//! briefly, to test the program itself.

#![expect(clippy::print_stdout, reason = "its output is its answer")]

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use amqp_benches::blast;
use amqp_benches::load::{Failure, Work};
use amqp_benches::measure::{self, BrokerProcess, CallCounter, Load};
use amqp_benches::workload::Kind;
use clap::Parser;

const WINDOW: u16 = 1_000;
/// The runs of each length for a count that has exceeded its limit.
const RECOUNTS: usize = 5;
/// Publishes that the null broker must accept each second, so that it does not slow down the client.
const BROKER_MIN_RATE: f64 = 5e6;

/// Measures the cost of a confirmed publish and of a delivery.
#[derive(Parser)]
struct Options {
    /// Fail above a limit. With fewer and shorter runs.
    #[arg(long)]
    check: bool,
    /// The size of a body in bytes. The limits are for 16.
    #[arg(long, default_value_t = 16)]
    size: usize,
    /// Messages in each timed run.
    #[arg(long, default_value_t = 2_000_000)]
    timed: u64,
    /// Messages in the shorter of the two runs whose instructions, allocations or system calls are compared.
    #[arg(long, default_value_t = 100_000)]
    counted: u64,
    /// The number of timed runs. The median is shown.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Added by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The highest cost of a message.
struct Limits {
    allocations: f64,
    system_calls: f64,
    /// A few percent above the present count.
    instructions: f64,
}

impl Limits {
    const fn new(allocations: f64, instructions: f64) -> Limits {
        Limits {
            allocations,
            system_calls: 0.05,
            instructions,
        }
    }
}

/// The kinds of publishes, how the broker acks them, and the limits for amqp-client. A message with properties needs
/// one allocation.
const CONFIRMS: [(Kind, u64, Limits); 6] = [
    (Kind::Standard, 1, Limits::new(1.05, 1_990.0)),
    (Kind::Standard, 100, Limits::new(1.05, 1_600.0)),
    (Kind::Traced, 1, Limits::new(1.05, 2_240.0)),
    (Kind::Traced, 100, Limits::new(1.05, 1_860.0)),
    (Kind::Empty, 1, Limits::new(0.05, 1_270.0)),
    (Kind::Empty, 100, Limits::new(0.05, 895.0)),
];
/// How the client acks deliveries, and the limits for amqp-client. A delivery needs one allocation.
const ACKS: [(u64, Limits); 2] = [
    (
        1,
        Limits {
            // A client that waits for the next delivery sends its acks first. How often it waits depends on the system's
            // scheduler: from 0.00 to 0.17 calls in ten runs. If it sent each ack on its own, it would be 1.
            system_calls: 0.5,
            // The waits also change the instructions, by about 50.
            ..Limits::new(1.1, 2_970.0)
        },
    ),
    (100, Limits::new(1.1, 2_530.0)),
];

/// The ways to use `Publisher`: a name, the arguments of the load program, the limit for the
/// instructions as a multiple of those on a channel, and the allocations that it may add. The count
/// on a channel varies by 5 % from run to run.
const PUBLISHERS: [(&str, &str, f64, f64); 7] = [
    ("the same through `Publisher`", "", 1.26, 0.05),
    ("the same, with metrics", "--metrics", 1.58, 0.05),
    ("the same, waiting for room", "--waiting", 2.53, 2.2),
    ("the same, ordered", "--ordered", 2.15, 2.2),
    ("the same, through a sink", "--sink", 2.15, 2.2),
    ("the same, in batches", "--batch", 1.24, 0.15),
    ("the same, ordered batches", "--batch --ordered", 1.24, 0.15),
];

/// The workers whose results are compared with a handler's own publish: a name, the arguments of the
/// load program, and the limit for the instructions as a multiple of that handler's. Each is 4 %
/// above the present ratio.
const WORKERS: [(&str, &str, f64); 2] = [
    ("a worker", "", 1.14),
    ("a worker with a time limit", "--time-limit", 1.07),
];
/// Valgrind is so slow that with a full [`WINDOW`], many results would look late to their worker.
const WORKER_WINDOW: u16 = 100;

/// The other interfaces that services use: a name, the value of `--interface`, and the limits for the
/// allocations and the instructions. Their window is [`WORKER_WINDOW`].
const INTERFACES: [(&str, &str, f64, f64); 6] = [
    ("`Transaction`", "transaction", 4.3, 4_750.0),
    ("`consume_tx`, with a publish", "consume-tx", 6.4, 11_200.0),
    ("`Worker::run`", "run", 2.1, 7_400.0),
    ("the same with `ordered_by`", "ordered-by", 3.1, 8_600.0),
    ("`run_batches`", "run-batches", 2.3, 6_150.0),
    (
        "a request and its reply, both sides",
        "request",
        10.2,
        22_900.0,
    ),
];

/// The cost of a message.
struct Cost {
    /// Messages in a second.
    rate: f64,
    /// Nanoseconds of processor time.
    cpu: f64,
    allocations: f64,
    system_calls: f64,
    instructions: f64,
}

fn main() -> Result<ExitCode, Failure> {
    let mut options = amqp_benches::command_line::parse::<Options>();
    if !options.bench {
        options.timed = 20_000;
        options.counted = 5_000;
        options.rounds = 1;
    } else if options.check {
        options.timed = 100_000;
        options.counted = 20_000;
        options.rounds = 1;
    }
    let counter = CallCounter::find()?;
    measure::find_valgrind()?;

    println!(
        "bodies of {} octets, window or prefetch {WINDOW}; for each message, system calls by {counter:?}",
        options.size
    );
    println!();
    println!("| work | acks | kmsg/s | CPU ns | instructions | allocations | system calls |");
    println!("|---|---|---|---|---|---|---|");
    let within_limits = messages(&options, counter)?;
    broker_rate(&options)?;
    Ok(if within_limits || !options.check {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Prints all rows. Returns whether all are within their limits.
fn messages(options: &Options, counter: CallCounter) -> Result<bool, Failure> {
    let mut within_limits = true;
    for (kind, ack_every, limits) in &CONFIRMS {
        let broker = start_broker(*ack_every)?;
        let mut load = load(Work::Confirmed, &broker, options);
        load.args.extend(["--message".into(), kind.name()]);
        let cost = measure_against(limits, &load, options, counter)?;
        let work = format!("confirmed publish, {} message", kind.name());
        within_limits &= print(&work, *ack_every, &cost, Some(limits));
    }
    let broker = start_broker(1)?;
    for (ack_every, limits) in &ACKS {
        let mut load = load(Work::Consume, &broker, options);
        load.args
            .extend(["--ack-every".into(), ack_every.to_string()]);
        let cost = measure_against(limits, &load, options, counter)?;
        within_limits &= print("consume", *ack_every, &cost, Some(limits));
    }
    within_limits &= publisher(options, counter)?;
    within_limits &= interfaces(options, counter)?;
    within_limits &= results(options, counter)?;
    println!();
    if !within_limits {
        println!("over its limit: marked with `!`");
    }
    Ok(within_limits)
}

/// Prints the cost of a publish through `Publisher` besides one on a channel, each awaited by its own future. Returns
/// whether it is within its limits.
fn publisher(options: &Options, counter: CallCounter) -> Result<bool, Failure> {
    let mut within_limits = true;
    for ack_every in [1, 100] {
        let broker = start_broker(ack_every)?;
        let mut bare = load(Work::Confirmed, &broker, options);
        bare.args.extend([
            "--message".into(),
            Kind::Standard.name(),
            "--futures".into(),
        ]);
        let publisher = Load {
            program: env!("CARGO_BIN_EXE_load-publisher").into(),
            ..bare.clone()
        };
        let bare = measure(&bare, options, counter)?;
        let work = "confirmed publish, standard message, a future each";
        print(work, ack_every, &bare, None);
        for (work, arguments, times, allocations) in PUBLISHERS {
            let mut publisher = publisher.clone();
            publisher
                .args
                .extend(arguments.split_whitespace().map(String::from));
            let limits = Limits::new(bare.allocations + allocations, times * bare.instructions);
            let cost = measure_against(&limits, &publisher, options, counter)?;
            within_limits &= print(work, ack_every, &cost, Some(&limits));
        }
    }
    Ok(within_limits)
}

/// Prints the cost of each of [`INTERFACES`]. Returns whether all are within their limits.
fn interfaces(options: &Options, counter: CallCounter) -> Result<bool, Failure> {
    let broker = start_broker(1)?;
    let mut within_limits = true;
    for (name, interface, allocations, instructions) in INTERFACES {
        let mut load = Load {
            program: env!("CARGO_BIN_EXE_load-publisher").into(),
            ..load_with_window(Work::Worker, &broker, options, WORKER_WINDOW)
        };
        load.args.extend(["--interface".into(), interface.into()]);
        let limits = Limits {
            system_calls: ACKS[0].1.system_calls,
            ..Limits::new(allocations, instructions)
        };
        let cost = measure_against(&limits, &load, options, counter)?;
        within_limits &= print(name, 1, &cost, Some(&limits));
    }
    Ok(within_limits)
}

/// Prints the cost of a worker whose handler returns a message, besides one whose handler publishes
/// it. Returns whether the first is within its limits.
fn results(options: &Options, counter: CallCounter) -> Result<bool, Failure> {
    let broker = start_broker(1)?;
    let mut within_limits = true;
    for (name, args, factor) in WORKERS {
        let mut worker = Load {
            program: env!("CARGO_BIN_EXE_load-publisher").into(),
            ..load_with_window(Work::Worker, &broker, options, WORKER_WINDOW)
        };
        worker
            .args
            .extend(args.split_whitespace().map(String::from));
        let by_itself = measure(&worker, options, counter)?;
        print(
            &format!("{name}, whose handler publishes"),
            1,
            &by_itself,
            None,
        );

        worker.args.push("--results".into());
        let limits = Limits {
            allocations: by_itself.allocations + 0.05,
            system_calls: ACKS[0].1.system_calls,
            instructions: factor * by_itself.instructions,
        };
        let cost = measure_against(&limits, &worker, options, counter)?;
        within_limits &= print("the same with results", 1, &cost, Some(&limits));
    }
    Ok(within_limits)
}

/// Prints how many publishes the null broker accepts. That is a time, so no check depends on it.
fn broker_rate(options: &Options) -> Result<(), Failure> {
    let broker = start_broker(1)?;
    // The best of several runs, because other programs may use the machine.
    let mut rate = 0.0_f64;
    for _ in 0..options.rounds {
        rate = rate.max(blast::publish(
            broker.address(),
            options.timed,
            options.size,
        )?);
    }
    let enough = rate >= BROKER_MIN_RATE || options.size > 16 || !options.bench;
    println!(
        "the null broker takes and acks {:.1} million publishes a second{}",
        rate / 1e6,
        if enough {
            ""
        } else {
            ": too few to measure clients against"
        }
    );
    Ok(())
}

fn start_broker(ack_every: u64) -> Result<BrokerProcess, Failure> {
    BrokerProcess::start(Path::new(env!("CARGO_BIN_EXE_null-broker")), ack_every)
}

fn load(work: Work, broker: &BrokerProcess, options: &Options) -> Load {
    load_with_window(work, broker, options, WINDOW)
}

fn load_with_window(work: Work, broker: &BrokerProcess, options: &Options, window: u16) -> Load {
    let work = work.name();
    let address = broker.address().to_string();
    let [size, window] = [options.size.to_string(), window.to_string()];
    let args = [
        &work,
        "--address",
        &address,
        "--size",
        &size,
        "--window",
        &window,
    ];
    Load {
        program: env!("CARGO_BIN_EXE_load-amqp-client").into(),
        args: args.map(String::from).to_vec(),
    }
}

fn measure(load: &Load, options: &Options, counter: CallCounter) -> Result<Cost, Failure> {
    let mut cpu = Vec::new();
    let mut wall = Vec::new();
    for _ in 0..options.rounds {
        let report = load.run(options.timed)?;
        cpu.push(report.cpu);
        wall.push(report.wall);
    }
    let nanoseconds = |times| median(times).as_nanos() as f64 / options.timed as f64;
    let count = options.counted;
    Ok(Cost {
        cpu: nanoseconds(cpu),
        rate: 1e9 / nanoseconds(wall),
        allocations: measure::per_message(count, |count| Ok(load.run(count)?.allocations))?,
        system_calls: measure::per_message(count, |count| load.system_calls(count, counter))?,
        instructions: measure::per_message(count, |count| load.instructions(count))?,
    })
}

/// Like [`measure`], but counts the instructions again if they exceed their limit. Timing adds work
/// to some runs, as in the allocator, so the recount takes the least of several runs of each length.
fn measure_against(
    limits: &Limits,
    load: &Load,
    options: &Options,
    counter: CallCounter,
) -> Result<Cost, Failure> {
    let mut cost = measure(load, options, counter)?;
    if cost.instructions > limits.instructions {
        let least = |count| {
            (0..RECOUNTS).try_fold(
                u64::MAX,
                |least, _| Ok(least.min(load.instructions(count)?)),
            )
        };
        cost.instructions = measure::per_message(options.counted, least)?;
    }
    Ok(cost)
}

/// Prints a row. Returns whether all values are within their limits.
fn print(work: &str, ack_every: u64, cost: &Cost, limits: Option<&Limits>) -> bool {
    let over = |value: f64, limit: fn(&Limits) -> f64| limits.is_some_and(|all| value > limit(all));
    let instructions = over(cost.instructions, |limits| limits.instructions);
    let allocations = over(cost.allocations, |limits| limits.allocations);
    let system_calls = over(cost.system_calls, |limits| limits.system_calls);
    let mark = |over| if over { " !" } else { "" };
    let held_to = limits.map_or(String::new(), |limits| {
        format!(" (limit {:.0})", limits.instructions)
    });
    println!(
        "| {work} | 1 per {ack_every} | {:.0} | {:.0} | {:.0}{}{held_to} | {:.4}{} | {:.4}{} |",
        cost.rate / 1e3,
        cost.cpu,
        cost.instructions,
        mark(instructions),
        cost.allocations,
        mark(allocations),
        cost.system_calls,
        mark(system_calls),
    );
    !(instructions || allocations || system_calls)
}

fn median(mut values: Vec<Duration>) -> Duration {
    values.sort_unstable();
    values[values.len() / 2]
}
