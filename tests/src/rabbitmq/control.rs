use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{Broker, node};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The program ended with an error.
    #[error("{command} failed ({status}): {output}")]
    Failed {
        /// The program.
        command: String,
        /// Its exit status.
        status: ExitStatus,
        /// Its output.
        output: String,
    },
    /// The expression raised an exception in the node, or is not valid Erlang.
    #[error("the node could not evaluate {expression}: {reason}")]
    Exception {
        /// The expression.
        expression: String,
        /// The exception, or Erlang's message about the syntax.
        reason: String,
    },
    /// No answer came in time: the node hangs or is frozen.
    #[error("{command} did not end within {} s", .within.as_secs())]
    Timeout {
        /// The command.
        command: String,
        /// The time limit.
        within: Duration,
    },
    /// The program could not be run.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl ControlError {
    fn exception(expression: &str, reason: &str) -> Self {
        Self::Exception {
            expression: expression.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

impl Broker {
    /// Runs `rabbitmqctl` and returns its output: `ctl(&["list_queues", "name"])`. It takes about a second;
    /// [`eval`](Self::eval) takes milliseconds.
    ///
    /// # Panics
    /// The command fails or takes longer than three minutes.
    pub async fn ctl(&self, arguments: &[&str]) -> String {
        match self.try_ctl(arguments).await {
            Ok(output) => output,
            Err(error) => panic!("{error}"),
        }
    }

    /// Like [`ctl`](Self::ctl).
    ///
    /// # Errors
    /// The command fails or takes longer than three minutes.
    pub async fn try_ctl(&self, arguments: &[&str]) -> Result<String, ControlError> {
        let mut erlang = node::common_arguments(&self.0.ports);
        // This process only calls the node, and needs no port of its own. Its name must be unique at any time.
        let name = format!("ctl-{}@127.0.0.1", rand::random::<u32>());
        erlang.extend(
            [
                "-dist_listen",
                "false",
                "-hidden",
                "-name",
                &name,
                "+S",
                "1:1",
            ]
            .map(str::to_owned),
        );
        let mut command = self.command(self.0.install.rabbitmqctl());
        command
            .env("RABBITMQ_CTL_ERL_ARGS", erlang.join(" "))
            .args(arguments);
        run(command, "", format!("rabbitmqctl {}", arguments.join(" "))).await
    }

    /// Evaluates an Erlang expression in the node and returns its value in Erlang's notation:
    /// `eval("rabbit_vhost:list_names()")` is `[<<"/">>]`. The expression must be ASCII.
    ///
    /// # Panics
    /// The expression raises an exception, is not valid Erlang, or takes longer than three minutes.
    pub async fn eval(&self, expression: &str) -> String {
        match self.try_eval(expression).await {
            Ok(value) => value,
            Err(error) => panic!("{error}"),
        }
    }

    /// Like [`eval`](Self::eval).
    ///
    /// # Errors
    /// The expression raises an exception, is not valid Erlang, or takes longer than three minutes.
    pub async fn try_eval(&self, expression: &str) -> Result<String, ControlError> {
        let mut command = self.command(self.0.install.erl_call());
        let address = format!("{}:{}", self.0.ports.host, self.0.ports.distribution);
        // The random name that `-r` chooses is one of a thousand, and depends on the second. Two calls in one second
        // could get the same name, and one of them would be refused.
        let name = format!("eval-{}", rand::random::<u32>());
        command.args(["-address", &address, "-h", &name, "-fetch_stdout", "-e"]);
        let source = format!(
            "{{Tag, Value}} = try {{ok, begin {expression} end}} catch Class:Reason -> {{error, {{Class, Reason}}}} end, \
             io:format(\"~ts ~0tp\", [Tag, Value]).\n"
        );
        let output = run(command, &source, format!("erl_call ({expression})")).await?;
        // The printed text, then the value of the print call.
        match output
            .strip_suffix("{ok, ok}")
            .and_then(|printed| printed.split_once(' '))
        {
            Some(("ok", value)) => Ok(value.to_owned()),
            Some((_, reason)) => Err(ControlError::exception(expression, reason)),
            None => Err(ControlError::exception(expression, &output)),
        }
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(node::environment(&self.0.ports, self.directory()))
            .current_dir(self.directory());
        command
    }

    /// Lets new quorum queues offer an unconfirmed dead letter again after `delay`, instead of
    /// three minutes. It holds until the node stops.
    pub async fn repeat_dead_letters_after(&self, delay: Duration) {
        let setting: &str = "dead_letter_worker_publisher_confirm_timeout";
        let millis: u128 = delay.as_millis();
        self.eval(&format!("application:set_env(rabbit, {setting}, {millis})"))
            .await;
    }
}

async fn run(mut command: Command, input: &str, name: String) -> Result<String, ControlError> {
    const WITHIN: Duration = Duration::from_secs(180);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let work = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let Ok(output) = tokio::time::timeout(WITHIN, work).await else {
        return Err(ControlError::Timeout {
            command: name,
            within: WITHIN,
        });
    };
    let output = output?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(ControlError::Failed {
            command: name,
            status: output.status,
            output: format!("{text}{}", String::from_utf8_lossy(&output.stderr)),
        }),
    }
}
