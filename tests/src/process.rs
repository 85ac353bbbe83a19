//! Tests in a process of their own. The system counts memory by process, and other tests run in the one that `cargo test`
//! starts.

use std::process::Stdio;

use tokio::process::Command;

/// Tells the started process what [`run_alone`] gave it.
const GIVEN: &str = "AMQP_TESTS_GIVEN";

/// Runs this test program again, with this test alone, and waits for it to pass. In the new process, [`given`] returns
/// `given`.
///
/// A test that only runs this way has `#[ignore = "started by ..."]`.
#[expect(clippy::print_stdout, reason = "shows what the test has measured")]
pub async fn run_alone(test: &str, given: &str) {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(GIVEN, given)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{errors}\n{text}"
    );
    println!("{text}");
}

/// What [`run_alone`] gave this process, or `None` if something else started it.
pub fn given() -> Option<String> {
    std::env::var(GIVEN).ok()
}

/// The most memory that this process has used since [`forget_peak`], in KiB.
pub fn peak_memory() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:"));
    let number = line.unwrap().split_whitespace().nth(1).unwrap();
    number.parse().unwrap()
}

/// Makes the system measure the peak again. Returns the memory in use now, in KiB.
pub fn forget_peak() -> usize {
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak_memory()
}
