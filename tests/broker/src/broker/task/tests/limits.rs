//! The limits at which RabbitMQ 4.4 closes a connection or a channel. The texts are those of 4.4.2.

use amqp_codec::ContentHeader;
use amqp_codec::basic::{Get, Properties, Publish, Qos};

use super::*;

const MIB: usize = 1 << 20;

impl Client {
    /// Reads until the broker is silent. Returns the close of the connection or of a channel, if any.
    pub(super) async fn close(&mut self) -> Option<String> {
        let limits = Limits::server(131_072);
        loop {
            while let Some((raw, len)) = RawFrame::parse(&self.received, &limits).unwrap() {
                match Method::decode(raw.payload, &limits) {
                    Ok(
                        Method::ConnectionClose(connection::Close {
                            class_id,
                            method_id,
                            reply_text,
                            ..
                        })
                        | Method::ChannelClose(channel::Close {
                            class_id,
                            method_id,
                            reply_text,
                            ..
                        }),
                    ) => return Some(format!("{class_id}.{method_id} {reply_text}")),
                    _ => self.received.drain(..len),
                };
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

#[tokio::test(start_paused = true)]
async fn a_body_is_refused_at_its_header_or_at_an_empty_frame() {
    let empty = "60.40 FRAME_ERROR - empty content body frame while content body is incomplete";
    let large =
        "60.40 PRECONDITION_FAILED - message size 101 is larger than configured max size 100";
    for (version, body_size, empty_frames, expected) in [
        (Version::V4_3, 100, 1, None),
        (Version::V4_4, 100, 0, None),
        (Version::V4_4, 100, 1, Some(empty)),
        (Version::V4_4, 101, 0, Some(large)),
    ] {
        let broker = broker_like(version, Config::default().message_max(100));
        let mut client = Client::open(&broker).await;
        let header = ContentHeader {
            class_id: 60,
            body_size,
            properties: Properties::EMPTY,
        };
        let mut bytes = encoded(1, Publish::default());
        frame::encode_header(1, &header, &mut bytes).unwrap();
        (0..empty_frames).for_each(|_| frame::encode_body(1, &[], &mut bytes).unwrap());
        client.stream.write_all(&bytes).await.unwrap();

        assert_eq!(
            client.close().await.as_deref(),
            expected,
            "{version} {body_size}"
        );
    }
}
