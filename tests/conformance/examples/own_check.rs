//! Runs a check of one's own against the broker at a URL: `own_check amqp://localhost`.

use std::process::ExitCode;
use std::rc::Rc;

use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Check, Source, Target, check, report};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let mine: Check = check("mine/message-is-counted")
        .must(Source::Spec("queue.declare-ok"), "ready messages count")
        .run(async |cx| {
            let queue = cx.name("counted");
            let mut client = cx.open_channel().await?;
            client.declare_queue(1, &queue).await?;
            client.publish(1, "", &queue, "body").await?;
            client.until_ready(1, &queue, 1).await
        });

    let target = Target::parse(&std::env::args().nth(1).ok_or("give a URL")?)?;
    let (checks, options) = (vec![Rc::new(mine)], Options::default());
    let show = |result: &_| eprint!("{}", report::failure(result));
    let found = runner::run(checks, &target, None, &options, show).await;
    let failed: bool = found.results.iter().any(|one| one.verdict.fails(false));
    Ok(ExitCode::from(u8::from(failed)))
}
