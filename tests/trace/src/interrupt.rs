//! The signals that ask for the end of a summary.

use std::{io, process, thread};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot::{self, Receiver};

/// What a shell reports for a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// Returns a receiver for the first Ctrl-C or SIGTERM. The second one ends the process, even if its
/// output is blocked.
///
/// # Errors
/// The system refuses the handlers.
pub fn watch() -> io::Result<Receiver<()>> {
    let runtime: Runtime = Builder::new_current_thread().enable_io().build()?;
    let mut next_signal = {
        let _entered = runtime.enter();
        signals()?
    };
    let (sender, receiver) = oneshot::channel();
    thread::spawn(move || {
        runtime.block_on(next_signal());
        let _ = sender.send(());
        runtime.block_on(next_signal());
        process::exit(INTERRUPTED)
    });
    Ok(receiver)
}

#[cfg(unix)]
fn signals() -> io::Result<impl AsyncFnMut() -> Option<()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move || {
        tokio::select! {
            received = interrupt.recv() => received,
            received = terminate.recv() => received,
        }
    })
}

#[cfg(windows)]
fn signals() -> io::Result<impl AsyncFnMut() -> Option<()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move || interrupt.recv().await)
}
