//! The limits at which RabbitMQ 4.4 closes a connection. The texts are those of 4.4.2.

use amqp_codec::basic::{Get, Qos};

use super::*;

const MIB: usize = 1 << 20;

impl Client {
    /// Reads until the broker is silent. Returns its connection.close, if it has sent one.
    async fn close(&mut self) -> Option<String> {
        let limits = Limits::server(131_072);
        loop {
            while let Some((raw, len)) = RawFrame::parse(&self.received, &limits).unwrap() {
                if raw.channel == 0
                    && let Ok(Method::ConnectionClose(close)) = Method::decode(raw.payload, &limits)
                {
                    let method = format!("{}.{}", close.class_id, close.method_id);
                    return Some(format!("{method} {}", close.reply_text));
                }
                self.received.drain(..len);
            }
            let read = timeout(SECOND, self.stream.read_buf(&mut self.received)).await;
            read.ok()?.ok().filter(|len| *len > 0)?;
        }
    }
}

/// Fills the queue "scans" with so many messages, which share one body.
fn fill(broker: &Arc<Shared>, count: usize, size: usize) {
    let queue = Queue::new(Arc::clone(broker), "/", "scans");
    assert!(queue.declare());
    let body = bytes::Bytes::from(vec![0; size]);
    (0..count).for_each(|_| assert!(queue.put(body.clone())));
}

fn get() -> Get<'static> {
    Get {
        queue: short!("scans"),
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn only_4_4_says_why_it_refuses_a_tune_ok() {
    for (version, channel_max, frame_max, reason) in [
        (Version::V4_3, 256, 4096, None),
        (Version::V4_4, 256, 8192, None),
        (
            Version::V4_4,
            256,
            4096,
            Some("frame_max = 4096 is lower than the minimum allowed value (8192)"),
        ),
        (
            Version::V4_4,
            0,
            0,
            Some("frame_max = 0 is higher than the maximum allowed value (131072)"),
        ),
        (
            Version::V4_4,
            257,
            8192,
            Some("channel_max = 257 is higher than the maximum allowed value (256)"),
        ),
        (
            Version::V4_4,
            0,
            8192,
            Some("channel_max = 0 (no limit) is higher than the maximum allowed value (256)"),
        ),
    ] {
        let mut client = Client::log_in(&broker_like(version, Config::default())).await;
        client.expect(MethodId::CONNECTION_TUNE).await;
        let tune_ok = connection::TuneOk {
            channel_max,
            frame_max,
            heartbeat: 0,
        };
        client.send(0, tune_ok).await;

        let expected = reason.map(|reason| format!("10.31 NOT_ALLOWED - negotiated {reason}"));
        assert_eq!(client.close().await, expected, "{version} {tune_ok:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn gets_close_a_connection_of_4_4_while_too_many_bytes_are_unwritten() {
    for (version, message_max, gets, pending) in [
        (Version::V4_4, 16 << 20, 8, None),
        (Version::V4_4, 16 << 20, 9, Some(8)),
        (Version::V4_4, 4 << 20, 9, Some(8)),
        (Version::V4_4, 20 << 20, 11, Some(10)),
        (Version::V4_3, 16 << 20, 11, None),
    ] {
        let broker = broker_like(version, Config::default().message_max(message_max));
        // Properties without a value have two bytes.
        fill(&broker, gets, 4 * MIB - 2);
        let mut client = Client::open_with_pipe(&broker, MIB).await;
        for _ in 0..gets {
            client.send(1, get()).await;
            sleep(SECOND).await;
        }

        let expected = pending.map(|count| {
            let bytes = count * 4 * MIB;
            format!("60.70 RESOURCE_ERROR - {count} replies ({bytes} bytes) are pending delivery to the client")
        });
        assert_eq!(client.close().await, expected, "{version} {gets}");
    }
}

#[tokio::test(start_paused = true)]
async fn written_replies_and_deliveries_do_not_count() {
    let broker = broker_like(Version::V4_4, Config::default().output_max(64 * MIB));
    fill(&broker, 20, 4 * MIB);
    let mut client = Client::open_with_pipe(&broker, MIB).await;
    for _ in 0..10 {
        client.send(1, get()).await;
        assert_eq!(client.close().await, None);
    }

    let consume = Consume {
        queue: short!("scans"),
        ..Default::default()
    };
    client.send(1, consume).await;
    sleep(SECOND).await;
    client.send(1, Qos::default()).await;
    assert_eq!(client.close().await, None);
    assert_eq!(Queue::new(broker, "/", "scans").unacked(), 20);
}

#[tokio::test(start_paused = true)]
async fn small_replies_close_a_connection_of_4_4_only_if_they_cannot_be_written() {
    let text = "60.10 RESOURCE_ERROR - 4000 replies (0 bytes) are pending delivery to the client";
    for (pipe, expected) in [(PIPE, Some(text)), (MIB, None)] {
        let broker = broker_like(Version::V4_4, Config::default());
        let mut client = Client::open_with_pipe(&broker, pipe).await;
        let requests = encoded(1, Qos::default()).repeat(20_000);
        client.stream.write_all(&requests).await.unwrap();
        assert_eq!(client.close().await.as_deref(), expected, "{pipe}");
    }
}
