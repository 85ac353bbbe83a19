//! The arguments that several commands have, and the way from a URL to a broker that can be used.

use clap::Args;

use crate::broker::preflight::{Unfit, preflight};
use crate::output::complaint::Complaint;
use crate::output::escape;
use crate::wire::target::{Target, TargetError};

/// The environment variable with the password for a URL that has none.
pub(crate) const PASSWORD: &str = "AMQP_CONFORMANCE_PASSWORD";

// The URL of a command that takes it with or without `--url`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct BrokerUrl {
    /// The broker. Without a password in the URL, it is that in the variable
    /// AMQP_CONFORMANCE_PASSWORD, or guest. amqps takes the parameters cacertfile, certfile,
    /// keyfile, verify and server_name_indication.
    url: Option<String>,
    /// The same as URL.
    #[arg(long = "url", value_name = "URL")]
    named_url: Option<String>,
}

impl BrokerUrl {
    pub(crate) fn as_str(&self) -> &str {
        let given: Option<&str> = self.url.as_deref().or(self.named_url.as_deref());
        given.expect("clap requires one of the two")
    }
}

// Saved commands of `compare` and `fuzz` have this option. It selects nothing, because the
// steps of a seed never change.
#[derive(Debug, Args)]
pub(crate) struct Generator {
    #[arg(long, hide = true, value_parser = ["0.1.7"])]
    generator: Option<String>,
}

pub(crate) fn jobs(text: &str) -> Result<usize, String> {
    match text.parse::<usize>() {
        Ok(jobs) if (1..=1000).contains(&jobs) => Ok(jobs),
        _ => Err("a number from 1 to 1000".to_owned()),
    }
}

pub(crate) fn factor(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(factor) if (0.01..=1000.0).contains(&factor) => Ok(factor),
        _ => Err("a number from 0.01 to 1000".to_owned()),
    }
}

pub(crate) fn target(url: &str) -> Result<Target, Complaint> {
    target_with(url, PASSWORD)
}

/// The variable has the password, if the URL has none.
pub(crate) fn target_with(url: &str, variable: &'static str) -> Result<Target, Complaint> {
    Target::parse_with(url, Some(variable)).map_err(|error| match error {
        TargetError::Host { .. } => Complaint::unfit(error),
        error => Complaint::usage(error),
    })
}

/// The name of the broker, if there is one that can be checked.
pub(crate) async fn broker_at(target: &Target, timeout_factor: f64) -> Result<String, Complaint> {
    let unfit: Unfit = match preflight(target, timeout_factor).await {
        Ok(broker) => return Ok(broker.name),
        Err(unfit) => unfit,
    };
    // A complaint may have several lines, and this one quotes the broker.
    let mut text = escape::line(&format!("{target} cannot be checked: {unfit}"));
    if let Some(origin) = target
        .password_origin()
        .filter(|_| unfit.may_be_the_password())
    {
        text.push_str(&format!("; {origin}"));
    }
    Err(Complaint::unfit(text))
}
