//! The queues and exchanges that a run has not deleted yet. At its end they are deleted, or named.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use amqp_codec::{Method, ReplyCode, channel};
use tokio::time::{Instant, sleep, timeout};

use crate::broker::context::Context;
use crate::output::escape;
use crate::wire::connection::{BRIEF, Connection};
use crate::wire::failure::Failure;
use crate::wire::shorthand;
use crate::wire::transport::record::Leftover;
use crate::wire::verify;

/// How long a step of the last attempt may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// The pause before a broker that has refused a connection is asked again.
const AGAIN: Duration = Duration::from_millis(250);
/// The fuzzer can run for ever. Beyond this number, only their common prefix names them.
const KEPT_MAX: usize = 10_000;
/// How many are listed by name.
const LISTED_MAX: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Leftovers(RefCell<BTreeSet<Leftover>>);

impl Leftovers {
    pub(crate) fn add(&self, leftovers: &[Leftover]) {
        let mut all = self.0.borrow_mut();
        let room: usize = KEPT_MAX.saturating_sub(all.len());
        all.extend(leftovers.iter().take(room).cloned());
    }

    pub(crate) fn remove(&self, leftover: &Leftover) {
        self.0.borrow_mut().remove(leftover);
    }

    /// The last attempt to delete those that are `wanted`. The run has no other connection now, so a
    /// limit that was in the way before may leave room for this one.
    pub(crate) async fn sweep(&self, context: &Context, wanted: impl Fn(&Leftover) -> bool) {
        let mut leftovers: Vec<Leftover> = self.0.borrow().iter().cloned().collect();
        leftovers.retain(wanted);
        if leftovers.is_empty() {
            return;
        }
        let patience: Duration = context.scaled(PATIENCE);
        let Ok(Ok(mut connection)) = timeout(2 * patience, connect(context)).await else {
            return;
        };
        for leftover in leftovers {
            match timeout(patience, delete(&mut connection, &leftover)).await {
                Ok(Ok(())) => self.remove(&leftover),
                Ok(Err(refusal)) if refusal.found.starts_with("channel.close ") => {}
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let _ = timeout(patience / BRIEF, connection.close()).await;
    }

    /// The lines that name them, if there are any. A name is noted before it is declared, so some
    /// may not exist.
    pub(crate) fn warning(&self, prefix: &str) -> Option<String> {
        let all = self.0.borrow();
        let mut text: String = format!(
            "A clean-up failed. These queues and exchanges may be left; their names begin with `{prefix}`:\n"
        );
        for leftover in all.iter().take(LISTED_MAX) {
            let line: String = match leftover {
                Leftover::Queue(name) => format!("queue {name}"),
                Leftover::Exchange(name) => format!("exchange {name}"),
            };
            text.push_str(&format!("  {}\n", escape::line(&line)));
        }
        if all.len() > LISTED_MAX {
            text.push_str("  and more\n");
        }
        (!all.is_empty()).then_some(text)
    }
}

/// A broker goes on counting a closed connection for a moment, and does not tell how long.
pub(crate) async fn connect(context: &Context) -> Result<Connection, Failure> {
    let deadline: Instant = Instant::now() + context.scaled(PATIENCE);
    loop {
        match context.open_channel().await {
            Err(failure)
                if failure.found == "connection.close 530" && Instant::now() < deadline =>
            {
                sleep(AGAIN).await;
            }
            connected => return connected,
        }
    }
}

/// Deletes it on channel 1.
pub(crate) async fn delete(
    connection: &mut Connection,
    leftover: &Leftover,
) -> Result<(), Failure> {
    let expected = match leftover.clone() {
        Leftover::Queue(queue) => {
            connection.send(1, shorthand::delete(queue)).await?;
            "queue.delete-ok"
        }
        Leftover::Exchange(exchange) => {
            connection
                .send(1, shorthand::delete_exchange(exchange))
                .await?;
            "exchange.delete-ok"
        }
    };
    let event = connection.next_on(1).await;
    if let Some(Method::QueueDeleteOk(_) | Method::ExchangeDeleteOk(_)) = event.method() {
        return Ok(());
    }
    if event.typed::<channel::Close>().is_some() {
        connection.send(1, channel::CloseOk {}).await?;
        // If this fails, the next request shows it.
        let _ = connection.open_channel(1).await;
    }
    // The check may have deleted it, or never declared it.
    let missing = verify::channel_error(&event, 1, &ReplyCode::NOT_FOUND.into());
    missing
        .map(drop)
        .map_err(|_| Failure::unexpected(expected, &event))
}
