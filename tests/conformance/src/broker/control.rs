//! The operator of the broker under test: does to it what no client can.

use std::fmt;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

/// Asked by name for what is to be done, and on which virtual host: `raise-alarm`, `clear-alarm`, `close-connections`,
/// `restart`.
#[derive(Clone)]
pub struct Control(Rc<Ask>);

type Ask = dyn Fn(String, String) -> LocalBoxFuture<'static, Result<(), String>>;

/// How long the operator may take: a broker that starts on a busy machine, for one.
const PATIENCE: Duration = Duration::from_secs(60);
/// How many bytes of a program's standard error are kept.
const COMPLAINT_MAX: u64 = 64 << 10;

impl Control {
    /// Whoever does it in this process.
    pub fn new<F>(ask: impl Fn(String, String) -> F + 'static) -> Self
    where
        F: Future<Output = Result<(), String>> + 'static,
    {
        Self(Rc::new(move |what, vhost| Box::pin(ask(what, vhost))))
    }

    /// A program that is run with the name of what is to be done and the virtual host as its arguments, and succeeds if
    /// it has been done.
    pub fn program(path: String) -> Self {
        Self::new(move |what, vhost| {
            let mut command = Command::new(&path);
            command
                .arg(what)
                .arg(vhost)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .kill_on_drop(true);
            async move { run(command).await.map_err(|error| error.to_string()) }
        })
    }

    /// A command for the shell, whatever is asked for; it has succeeded if its exit status is 0. What it starts in the
    /// background goes on. It does not get the Ctrl-C of this process, and does not hold its output open.
    pub fn command(command: String) -> Self {
        Self::new(move |_, _| {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", &command])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .kill_on_drop(true);
            #[cfg(unix)]
            shell.process_group(0);
            async move {
                match shell.status().await {
                    Ok(status) if status.success() => Ok(()),
                    Ok(status) => Err(status.to_string()),
                    Err(error) => Err(error.to_string()),
                }
            }
        })
    }

    pub(crate) async fn ask(&self, what: &str, vhost: &str) -> Result<(), String> {
        tokio::time::timeout(PATIENCE, (self.0)(what.to_owned(), vhost.to_owned()))
            .await
            .unwrap_or_else(|_| Err(format!("not done within {PATIENCE:?}")))
    }
}

/// The error of a program that fails has the beginning of its standard error.
async fn run(mut command: Command) -> io::Result<()> {
    let mut child: Child = command.spawn()?;
    let mut complaint: Vec<u8> = Vec::new();
    if let Some(stderr) = &mut child.stderr {
        stderr
            .take(COMPLAINT_MAX)
            .read_to_end(&mut complaint)
            .await?;
        tokio::io::copy(stderr, &mut tokio::io::sink()).await?;
    }
    let status: ExitStatus = child.wait().await?;
    if status.success() {
        return Ok(());
    }
    let text: String = format!("{status}: {}", String::from_utf8_lossy(&complaint).trim());
    Err(io::Error::other(text))
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Control")
    }
}
