//! The suite against private RabbitMQ nodes, each with its profile: `private 3.10 4.0 -- ARGUMENT...`, where the
//! arguments are those of amqp-conformance. `scripts/conformance` runs it.

use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};
use amqp_conformance::control::Control;
use amqp_tests::rabbitmq::Builder;
use clap::Parser as _;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // The errors below quote an argument, and a URL may have a password.
    let is_url = |argument: &String| argument.contains("://") || argument.contains('@');
    if arguments.iter().any(is_url) {
        eprintln!("no argument is a URL, because this program starts its own nodes");
        return ExitCode::from(2);
    }

    let split = arguments.iter().position(|it| it == "--");
    let (versions, options) = arguments.split_at(split.unwrap_or(arguments.len()));
    let mut code = ExitCode::SUCCESS;
    for version in versions {
        let node: Builder = match Builder::of_series(version) {
            Ok(node) => node.permit_transient_queues(),
            Err(error) => {
                eprintln!("{error}");
                return ExitCode::from(2);
            }
        };
        let broker = node.start().await;
        let mut line = vec![
            "amqp-conformance".to_owned(),
            "--url".to_owned(),
            broker.uri(),
        ];
        line.extend([
            "--hurt".to_owned(),
            "--profile".to_owned(),
            format!("rabbitmq-{}", broker.series()),
        ]);
        line.extend(options.iter().skip(1).cloned());
        let operator = Control::new(move |what, vhost| broker.clone().operate(what, vhost));
        let arguments = Arguments::parse_from(line);
        let ran = cli::main(arguments, Some(operator), &mut std::io::stdout()).await;
        if ran != ExitCode::SUCCESS {
            code = ran;
        }
    }
    code
}
