//! Everything in the corpora and all that was ever found, through each target, without a fuzzer.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use amqp_codec::conversation::{Peer, Violation, seed};
use amqp_fuzz::TARGETS;
use sha1::{Digest as _, Sha1};

/// As much as a main thread has, where libFuzzer runs the targets.
const STACK: usize = 8 << 20;

/// The memory that a target looks at is that of the whole process.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The place of an input, and its bytes.
type Input = (String, Vec<u8>);

fn files(folder: &str, target: &str) -> Vec<Input> {
    let folder = root().join(folder).join(target);
    // A target of which nothing was found has no regressions.
    let entries = fs::read_dir(&folder).into_iter().flatten();
    let mut files: Vec<_> = entries
        .map(|entry| entry.expect("readable").path())
        .collect();
    files.sort();
    let read = |file: &PathBuf| fs::read(file).expect("readable");
    let inputs = files.iter().map(|it| (it.display().to_string(), read(it)));
    inputs.collect()
}

/// Reads a file that `scripts/corpus pack` has written.
fn unpack(file: &str, text: &str) -> Result<Vec<Input>, String> {
    if text.trim().is_empty() {
        return Err(format!("{file} is empty"));
    }
    let input = |(line, number): (&str, usize)| {
        let (hash, digits) = line.split_once(' ').unwrap_or((line, ""));
        match hex::decode(digits) {
            Ok(bytes) if hex::encode(Sha1::digest(&bytes)) == hash => {
                Ok((format!("{file}:{number} ({hash})"), bytes))
            }
            _ => Err(format!(
                "{file}:{number}: expected the SHA-1 of an input, a space and its bytes, in hexadecimal"
            )),
        }
    };
    let lines = text.lines().map(str::trim_end).zip(1..);
    let filled = lines.filter(|(line, _)| !line.is_empty());
    filled.map(input).collect()
}

fn packed(target: &str) -> Vec<Input> {
    let file = format!("packed/{target}.txt");
    match fs::read(root().join(&file)) {
        // Some targets have only named seeds.
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => unpack(&file, &String::from_utf8_lossy(&bytes.expect("readable")))
            .unwrap_or_else(|damage| panic!("{damage}: restore it from git")),
    }
}

#[test]
fn a_damaged_packed_file_is_refused() {
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    // The test vectors of SHA-1 for "abc" and for no bytes.
    let abc = "a9993e364706816aba3e25717850c26c9cd0d89d 616263";
    let empty = "da39a3ee5e6b4b0d3255bfef95601890afd80709";
    let inputs = unpack("file", &format!("{abc} \r\n\n{empty}\n")).expect("intact");
    let inputs: Vec<_> = inputs.into_iter().map(|(_, bytes)| bytes).collect();
    assert_eq!(inputs, [&b"abc"[..], b""]);

    let changed = abc.replace("6263", "6264");
    for line in [&abc[..45], &abc[..46], &abc[41..], &changed, "======="] {
        let error = unpack("file", &format!("{abc}\n{line}\n")).expect_err(line);
        assert!(error.starts_with("file:2: "), "{error}");
    }
    assert!(unpack("file", "").is_err());
}

fn replay(target: &str) {
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let &(_, run) = TARGETS
        .iter()
        .find(|(name, _)| *name == target)
        .expect("one of the targets");
    let seeds = [files("corpus", target), packed(target)].concat();
    assert!(!seeds.is_empty(), "no corpus for {target}");
    for (place, input) in seeds.into_iter().chain(files("regressions", target)) {
        let done = on_a_main_stack(move || run(&input));
        assert!(done.is_some(), "{place}: see above");
    }
    // The least that a fuzzer begins with.
    run(&[]);
}

/// Runs in a thread of its own; none if it panics.
fn on_a_main_stack<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let thread = std::thread::Builder::new().stack_size(STACK);
    thread.spawn(run).expect("a thread").join().ok()
}

macro_rules! replay {
    ($($target:ident)*) => {
        $(
            #[test]
            fn $target() {
                replay(stringify!($target));
            }
        )*

        /// A target that nobody replays, fuzzes or knows would be none.
        #[test]
        fn every_target_is_here_and_has_its_program() {
            let here = BTreeSet::from([$(OsString::from(stringify!($target))),*]);
            let listed: BTreeSet<_> = TARGETS.iter().map(|(name, _)| OsString::from(name)).collect();
            assert_eq!(here, listed);
            assert_eq!(names("fuzz_targets"), listed);
            assert_eq!(&names("corpus") | &names("packed"), listed);
            assert!(names("regressions").is_subset(&listed));
        }
    };
}

replay! {
    frames framed methods properties tables matching content round_trip uri connection server
    link observer differential capture certificates
}

/// The files and folders in a folder, without what follows the point.
fn names(folder: &str) -> BTreeSet<OsString> {
    let entries = fs::read_dir(root().join(folder)).into_iter().flatten();
    let paths = entries.map(|entry| entry.expect("readable").path());
    paths
        .filter_map(|path| path.file_stem().map(OsString::from))
        .collect()
}

/// The client's state machine with a generated server, and a user whose calls the seed chooses too.
fn converse(number: u64, violation: Option<Violation>) -> (Option<Violation>, String) {
    let server = amqp_fuzz::connection_with(
        Peer::server(&seed(number)),
        violation,
        &seed(!number)[..400],
    );
    let answered = server
        .verdict()
        .unwrap_or_else(|failure| panic!("seed {number}: {failure}"));
    (answered, server.transcript())
}

#[test]
fn the_client_accepts_valid_conversations() {
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let mut reached = [
        "deliver",
        "get-ok",
        "ack",
        "nack",
        "return",
        "cancel",
        "commit-ok",
        "rollback-ok",
    ]
    .map(|it| (it, 0));
    for number in 0..400 {
        let (answered, transcript) = converse(number, None);
        assert_eq!(answered, None);
        for (method, count) in &mut reached {
            let name = format!(".{method}");
            let mut lines = transcript.lines().filter(|line| line.starts_with("server"));
            *count += usize::from(
                lines.any(|line| line.split(' ').nth(3).is_some_and(|it| it.ends_with(&name))),
            );
        }
    }
    println!("of 400: {reached:?}");
    assert!(reached.iter().all(|(_, count)| *count >= 20), "{reached:?}");
}

/// A server does not always get the chance to commit its violation.
#[test]
fn the_client_answers_violations_with_their_codes() {
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for (violation, first) in Violation::OF_SERVERS.iter().zip((0..).step_by(20)) {
        let answered =
            (first..first + 20).filter_map(|number| converse(number, Some(*violation)).0);
        let count = answered.filter(|it| it == violation).count();
        println!("{violation:?}: {count} of 20");
        assert!(count >= 5, "{violation:?}: {count}");
    }
}
