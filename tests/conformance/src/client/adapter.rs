//! The process of an adapter, and the lines that go to it and come from it. It does not know what they mean.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::wire::transcript::Transcript;

/// The longest line, in bytes.
pub(super) const LINE_MAX: usize = 4 << 20;
/// How long the last words and the exit status of an adapter may take, after its standard output has ended.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// A running adapter. Dropping it kills the process, and on Unix the processes that it has started.
pub(super) struct Adapter<'a> {
    child: Child,
    /// The id of the process, and of its group.
    #[cfg(unix)]
    group: Option<rustix::process::Pid>,
    stdin: ChildStdin,
    unsent: BytesMut,
    stdout: Lines<ChildStdout>,
    stderr: Lines<ChildStderr>,
    transcript: &'a Transcript,
}

impl<'a> Adapter<'a> {
    pub(super) fn start(words: &[OsString], transcript: &'a Transcript) -> io::Result<Self> {
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        #[cfg(unix)]
        command.process_group(0);
        let mut child = command.spawn()?;
        let no_pipe = io::ErrorKind::BrokenPipe;
        Ok(Self {
            #[cfg(unix)]
            group: child
                .id()
                .and_then(|id| rustix::process::Pid::from_raw(id.try_into().ok()?)),
            stdin: child.stdin.take().ok_or(no_pipe)?,
            unsent: BytesMut::new(),
            stdout: Lines::new(child.stdout.take().ok_or(no_pipe)?),
            stderr: Lines::new(child.stderr.take().ok_or(no_pipe)?),
            child,
            transcript,
        })
    }

    /// The line is written while [`Self::next`] waits.
    pub(super) fn send(&mut self, line: &str) {
        self.transcript.line(&"adapter", '>', &line);
        self.unsent.extend_from_slice(line.as_bytes());
        self.unsent.extend_from_slice(b"\n");
    }

    /// The next line of standard output, or `None` at its end. A line that is too long comes in pieces that are longer than
    /// [`LINE_MAX`]. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<BytesMut> {
        loop {
            tokio::select! {
                line = self.stdout.next() => {
                    self.transcript.line(&"adapter", '<', &text(line.as_ref()?));
                    return line;
                }
                Some(line) = self.stderr.next() => self.transcript.line(&"stderr ", '<', &text(&line)),
                written = self.stdin.write_buf(&mut self.unsent), if !self.unsent.is_empty() => {
                    // An adapter that does not listen any more gives no result.
                    if written.is_err() {
                        self.unsent.clear();
                    }
                }
            }
        }
    }

    /// How the process ended, after its standard output has.
    pub(super) async fn ending(&mut self) -> String {
        let status = timeout(LAST_WORDS, async {
            while let Some(line) = self.stderr.next().await {
                self.transcript.line(&"stderr ", '<', &text(&line));
            }
            self.child.wait().await
        });
        match status.await {
            Ok(Ok(status)) => format!("the adapter ended with {status}"),
            Ok(Err(_)) | Err(_) => "the adapter closed its standard output".to_owned(),
        }
    }
}

#[cfg(unix)]
impl Drop for Adapter<'_> {
    fn drop(&mut self) {
        if let Some(group) = self.group {
            // It may be gone already.
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        }
    }
}

/// As much of a line as a transcript shows.
fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(&line[..line.len().min(4096)])
        .trim_end()
        .to_owned()
}

struct Lines<R> {
    reader: R,
    buffer: BytesMut,
    /// So much of the buffer is known to have no end of a line.
    searched: usize,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn new(reader: R) -> Self {
        Self {
            reader,
            buffer: BytesMut::new(),
            searched: 0,
        }
    }

    async fn next(&mut self) -> Option<BytesMut> {
        // Otherwise a flood of short lines would keep deadlines and the other checks from their turn.
        tokio::task::consume_budget().await;
        loop {
            if let Some(at) = self.buffer[self.searched..]
                .iter()
                .position(|it| *it == b'\n')
            {
                let end = std::mem::take(&mut self.searched) + at;
                return Some(self.buffer.split_to(end + 1));
            }
            self.searched = self.buffer.len();
            self.buffer.reserve(8192);
            if self.searched > LINE_MAX
                || !matches!(self.reader.read_buf(&mut self.buffer).await, Ok(1..))
            {
                self.searched = 0;
                return Some(self.buffer.split()).filter(|rest| !rest.is_empty());
            }
        }
    }
}
