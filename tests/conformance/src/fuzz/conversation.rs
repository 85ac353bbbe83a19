//! One generated conversation on a socket, and the clean-up after it.

use std::io;
use std::time::Duration;

use amqp_codec::Method;
use amqp_codec::conversation::{Failure, Peer, Violation};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::context::Context;
use crate::record::Leftover;
use crate::target::Target;
use crate::wire::Chop;
use crate::{preflight, runner};

/// How long a broker may be silent when it owes something.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// How long a conversation may take with a broker that is never silent.
const DEADLINE: Duration = Duration::from_secs(120);

/// All that decides what the client does.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) choices: Vec<u8>,
    pub(crate) violation: Option<Violation>,
}

pub(super) struct Played {
    pub(super) verdict: Result<Option<Violation>, Failure>,
    /// The client has given up waiting.
    pub(super) timed_out: bool,
    pub(super) is_cleaned_up: bool,
}

/// Fails if the broker accepts no connection. `factor` multiplies `patience` and all other times.
pub(super) async fn play(
    script: &Script,
    target: &Target,
    patience: Duration,
    factor: f64,
) -> io::Result<Played> {
    let connecting = TcpStream::connect(target.address());
    let mut socket: TcpStream = timeout(PATIENCE.mul_f64(factor), connecting).await??;
    socket.set_nodelay(true)?;
    let mut client: Peer = Peer::client(&script.choices)
        .login(&target.user, &target.password)
        .virtual_host(&target.vhost.to_string_lossy())
        .name_prefix(&format!("fuzz.{:08x}", rand::random::<u32>()))
        .violation(script.violation);

    let talking = talk(&mut client, &mut socket, patience.mul_f64(factor));
    let _ = timeout(DEADLINE.mul_f64(factor), talking).await;
    let timed_out: bool = !client.is_over();
    // The client says what it misses only at the end of the stream. But that end is also a right
    // answer to some violations, which silence is not.
    let so_far: Result<Option<Violation>, Failure> = client.verdict();
    client.handle_end_of_stream();
    let verdict: Result<Option<Violation>, Failure> = client.verdict().and(so_far);

    if timed_out {
        // A declaration that is still under way must not come after the clean-up.
        let _ = socket.shutdown().await;
        let _ = timeout(PATIENCE.mul_f64(factor), copy(&mut socket, &mut sink())).await;
    }
    drop(socket);
    let cleaning = timeout(
        3 * PATIENCE.mul_f64(factor),
        clean_up(&client, target, factor),
    );
    Ok(Played {
        verdict,
        timed_out,
        is_cleaned_up: matches!(cleaning.await, Ok(Ok(()))),
    })
}

/// Goes on until the conversation is over, or the broker neither reads nor writes for too long.
async fn talk(client: &mut Peer, socket: &mut TcpStream, patience: Duration) {
    let (mut reader, mut writer) = socket.split();
    let mut output = BytesMut::new();
    let mut input: Vec<u8> = vec![0; 1 << 16];
    loop {
        output.extend_from_slice(&client.take_output());
        if client.is_over() && output.is_empty() {
            return;
        }
        tokio::select! {
            biased;
            written = writer.write_buf(&mut output), if !output.is_empty() => {
                // After a fatal error the broker may stop reading. Its last frames still count.
                if written.is_err() {
                    output.clear();
                }
            }
            read = reader.read(&mut input), if !client.is_over() => match read {
                Ok(0) | Err(_) => client.handle_end_of_stream(),
                Ok(len) => client.handle_input(&input[..len]),
            },
            () = tokio::time::sleep(patience) => return,
        }
    }
}

/// Deletes on another connection what the client could not.
async fn clean_up(client: &Peer, target: &Target, factor: f64) -> Result<(), crate::Failure> {
    let deletes: Vec<Method<'static>> = client.leftovers();
    if deletes.is_empty() {
        return Ok(());
    }
    let context: Context = preflight::context(target, factor, Chop::Nothing);
    let mut connection: Connection = context.connect().await?;
    connection.set_patience(context.scaled(PATIENCE));
    let deleting = async {
        connection.handshake(&context.login()).await?;
        connection.open_channel(1).await?;
        let mut deleted: Result<(), crate::Failure> = Ok(());
        for delete in deletes {
            let leftover: Leftover = match delete {
                Method::QueueDelete(delete) => Leftover::Queue(delete.queue),
                Method::ExchangeDelete(delete) => Leftover::Exchange(delete.exchange),
                _ => continue,
            };
            deleted = deleted.and(runner::delete(&mut connection, &leftover).await);
        }
        deleted
    };
    let deleted: Result<(), crate::Failure> = deleting.await;
    let _ = connection.close().await;
    deleted
}
