//! Ctrl-C and the other signals that end a run.

use std::cell::Cell;
use std::io::{self, Write as _};

use crate::broker::context::PREFIX;
use crate::output::complaint::Complaint;
use crate::wire::target::Target;

/// Begins no further check once the user asks for the end: those that run clean up after themselves. Whoever asks again
/// does not want to wait for that.
pub(crate) async fn interrupt(interrupted: &Cell<bool>, targets: &[Target]) -> Complaint {
    let asked: io::Result<()> = tokio::select! {
        asked = asked_for_the_end() => asked,
        hung_up = hang_up() => hung_up,
    };
    if let Err(error) = asked {
        eprintln!("Ctrl-C will not be heard: {error}");
        return std::future::pending().await;
    }
    interrupted.set(true);
    // The terminal may be gone.
    let _ = writeln!(
        io::stderr(),
        "interrupted: what runs cleans up; once more to end at once"
    );
    // One hang-up can bring two signals, from the shell and from the kernel, so it does not count here.
    match asked_for_the_end().await {
        Ok(()) => Complaint::new(1, left_behind(targets)),
        Err(_) => std::future::pending().await,
    }
}

/// What a run leaves behind that ends at once.
fn left_behind(targets: &[Target]) -> String {
    let mut text: String = format!(
        "interrupted twice: not everything was cleaned up; on a broker, names that begin with `{PREFIX}.` or `fuzz.` may be left"
    );
    // There is no time to end TLS in order, and RabbitMQ can miss the end of TCP alone.
    for target in targets.iter().filter(|target| target.has_tls()) {
        text.push_str(&format!(
            "; TLS connections of {} may stay open on {} until they are closed there, because they have no heartbeat",
            target.user, target.shown
        ));
    }
    text
}

/// Ctrl-C, or SIGTERM.
async fn asked_for_the_end() -> io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            pressed = tokio::signal::ctrl_c() => pressed,
            _ = terminate.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

/// SIGHUP, if it would kill the process. A handler would also end a run under `nohup`, and only
/// Linux tells without `unsafe` whether the signal is ignored.
async fn hang_up() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let status: String = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored: Option<u128> = status
            .lines()
            .find_map(|line| line.strip_prefix("SigIgn:"))
            .and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
        // The lowest bit is that of SIGHUP.
        if ignored.is_some_and(|mask| mask & 1 == 0) {
            signal(SignalKind::hangup())?.recv().await;
            return Ok(());
        }
    }
    std::future::pending().await
}
