//! The program `amqp-conformance` with one more check: `further_checks --filter gateway`.

use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};
use amqp_conformance::{Source, check};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let counted = check("gateway/message-is-counted")
        .must(Source::Own("gateway policy 1"), "ready messages count")
        .run(async |cx| {
            let queue = cx.name("counted");
            let mut client = cx.open_channel().await?;
            client.declare_queue(1, &queue).await?;
            client.publish(1, "", &queue, "body").await?;
            client.until_ready(1, &queue, 1).await
        });

    let arguments = Arguments::of_process();
    cli::main_with_checks(arguments, vec![counted], None, &mut std::io::stdout()).await
}
