//! The conversation of each seed is stored data: people keep `repeat:` lines, and seeds in their CI.
//!
//! Other conversations need an option that selects them.
//! Only a step that harms a broker may be taken out.
//!
//! A conversation also depends on the broker's answers. After a change to the broker in memory, take
//! new digests from a commit that changes nothing else.

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::conversation::{Action, Feature, Workload};
use clap::{Args as _, Command, FromArgMatches as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::time::{sleep, timeout};

use super::FuzzArguments;
use crate::fuzz::Script;
use crate::output::digest::Digest;

/// Time is virtual, so after any wait the broker has done all that it can.
const MOMENT: Duration = Duration::from_millis(1);

/// Some seeds, such as 1 and 3, cannot be pinned this way: their bytes vary from run to run,
/// probably with the order of the random names that the broker makes.
#[rustfmt::skip]
const DIGESTS: [(&str, u64); 6] = [
    ("--seed=0 --conversations=1", 0x78f7_5070_6aef_96be),
    ("--seed=2 --conversations=1", 0xe3b2_522b_e5d5_f06b),
    ("--seed=18446744073709551615 --conversations=1", 0x142c_e534_903e_f056),
    ("--choices=0123456789abcdeffedcba9876543210 --conversations=24 --violations", 0x2294_5fd8_0f81_fb9c),
    ("--choices=5a5a5a5:0123456789abcdeffedcba98765432100f1e2d3c4b5a69788796a5b4c3d2e1f0", 0x7a97_ecbe_a569_3f79),
    ("--choices=0123456789abcdeffedcba98765432100f1e2d3c4b5a69788796a5b4c3d2e1f0", 0xaebb_2dcd_f854_5f88),
];

#[tokio::test(start_paused = true)]
async fn seeds_and_choices_play_the_conversations_of_0_1_7() {
    let mut found = Vec::new();
    for (options, _) in DIGESTS {
        let mut digest = Digest::new();
        for script in scripts(options) {
            play(&script, &mut digest).await;
        }
        found.push((options, digest.0));
    }
    assert_eq!(found, DIGESTS, "{found:#x?}");
}

/// What the command plays on a broker that has every feature.
fn scripts(options: &str) -> Vec<Script> {
    let words = ["fuzz", "amqp://unused"].into_iter();
    let command = FuzzArguments::augment_args(Command::new("fuzz"));
    let matches = command.try_get_matches_from(words.chain(options.split(' ')));
    let arguments = FuzzArguments::from_arg_matches(&matches.expect("they are valid"));
    let arguments = arguments.expect("they are valid");

    let turns = arguments.turns().ok().expect("no violation is excluded");
    let scripts = arguments.scripts(&turns, Feature::ALL);
    scripts.map(|(_, script)| script).collect()
}

/// Adds all that the client does to the digest.
async fn play(Script { case, violation }: &Script, digest: &mut Digest) {
    let broker = amqp_broker::Broker::start().await.expect("a port");
    let mut workload = Workload::with_only(&case.choices, &case.features)
        .name_prefix("p")
        .violation(*violation);
    let mut streams = BTreeMap::new();

    while !workload.is_over() {
        let actions = workload.take_actions();
        let mut is_silent = actions.is_empty();
        for action in actions {
            add_action(digest, &action);
            match action {
                Action::Connect(connection) => {
                    let (stream, other_end) = duplex(64 << 20);
                    broker.serve(other_end);
                    streams.insert(connection, stream);
                }
                Action::Send(connection, bytes) => {
                    if let Some(stream) = streams.get_mut(&connection) {
                        // The broker may have ended the stream, which the next read shows.
                        let _ = stream.write_all(&bytes).await;
                    }
                }
                Action::Disconnect(connection) => _ = streams.remove(&connection),
                Action::Restart => broker.restart(),
            }
            sleep(MOMENT).await;
        }

        let mut ended = Vec::new();
        for (&connection, stream) in &mut streams {
            let mut answer = Vec::new();
            let has_ended = timeout(MOMENT, stream.read_to_end(&mut answer)).await;
            is_silent &= answer.is_empty() && has_ended.is_err();
            workload.handle_input(connection, &answer);
            ended.extend(has_ended.map(|_| connection));
        }
        for connection in ended {
            streams.remove(&connection);
            workload.handle_end_of_stream(connection);
        }
        if is_silent {
            workload.handle_silence();
        }
    }
}

fn add_action(digest: &mut Digest, action: &Action) {
    match action {
        Action::Connect(connection) => digest.add(format!("connect {connection}")),
        Action::Send(connection, bytes) => {
            digest.add(format!("send {connection}"));
            digest.add(without_made_names(bytes));
        }
        Action::Disconnect(connection) => digest.add(format!("disconnect {connection}")),
        Action::Restart => digest.add("restart"),
    }
}

/// The names that the broker makes end with 32 random digits.
fn without_made_names(bytes: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    let mut random = 0;
    for &byte in bytes {
        if random > 0 {
            random -= 1;
            continue;
        }
        kept.push(byte);
        if byte == b'-' && (kept.ends_with(b"amq.gen-") || kept.ends_with(b"amq.ctag-")) {
            random = 32;
        }
    }
    kept
}
