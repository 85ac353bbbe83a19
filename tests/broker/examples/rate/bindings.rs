//! How the time of a topic publish and of a close grows with the number of bound queues.

use std::time::{Duration, Instant};

use amqp_client::{Binding, Confirm, Connection, Message, QueueDeclare, Uri};

use crate::{Failure, IN_FLIGHT, ROUNDS, acked};

pub(crate) async fn measure(url: &str) -> Result<(), Failure> {
    let masked: Uri = url.parse()?;
    for queues in [1_000, 10_000] {
        let mut times: (Vec<Duration>, Vec<Duration>) = Default::default();
        for _ in 0..ROUNDS {
            times.extend([round(url, queues).await?]);
        }
        let (publish, close) = (median(times.0), median(times.1));
        println!("{masked}: {queues} queues: a publish {publish:.1?}, the close {close:.1?}");
    }
    Ok(())
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Returns the time of a publish that reaches one queue, and of the close that deletes them all.
pub(crate) async fn round(url: &str, queues: usize) -> Result<(Duration, Duration), Failure> {
    let connection = Connection::open(url).await?;
    let channel = connection.open_channel().await?.confirm_select().await?;
    let prefix: String = format!("amqp-broker.{}", fastrand::u64(..));
    for number in 0..queues {
        let name: &str = &format!("{prefix}.{number}");
        let pattern: &str = &format!("{name}.*");
        channel
            .queue_declare(QueueDeclare::new(name).exclusive())
            .await?;
        channel
            .bind(Binding::queue(name).to("amq.topic").key(pattern))
            .await?;
    }

    let begin = Instant::now();
    let mut confirms: Vec<Confirm> = Vec::new();
    for _ in 0..IN_FLIGHT {
        let key: &str = &format!("{prefix}.{}.created", fastrand::usize(..queues));
        confirms.push(
            channel
                .publish("amq.topic", key, Message::new("x").mandatory())
                .await?,
        );
    }
    for confirm in confirms {
        acked(Some(confirm)).await?;
    }
    let publish: Duration = begin.elapsed() / IN_FLIGHT as u32;

    let begin = Instant::now();
    connection.close().await?;
    Ok((publish, begin.elapsed()))
}
