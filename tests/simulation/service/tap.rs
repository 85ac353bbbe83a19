//! The client's end of a connection. It reads the frames that pass, and springs the traps.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use amqp_client::codec::frame::{BODY, OwnedFrame};
use amqp_client::codec::{Limits, Method, MethodId, ReplyCode};
use amqp_client::{ConnectOptions, Connection, Error};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use super::stage::{Stage, Taken, Trap, Wire, id_of};
use crate::network::{self, End};
use crate::races::Socket;
use crate::random::Random;

/// Opens a connection to the broker of the stage.
pub(super) async fn open(
    stage: Arc<Stage>,
    service: usize,
    options: ConnectOptions,
) -> Result<Connection, Error> {
    let number = stage.wires().all.len();
    stage.wires().all.push(Wire {
        service,
        is_open: true,
        ..Wire::default()
    });
    stage.note(format_args!("{number}: a connection of service {service}"));
    let mut random = Random::of(stage.seed, "network", number as u64);
    let (end, server) = network::connect(&stage, stage.plan.roads, number, &mut random, || ());
    let server = Socket::new(server, stage.plan.races, &stage, number);
    stage.broker.serve(server);
    let tap = Tap {
        stage,
        end,
        number,
        buffers: Default::default(),
    };
    Connection::open_over(tap, options.connection_name(number.to_string())).await
}

struct Tap {
    stage: Arc<Stage>,
    end: End,
    number: usize,
    /// The incomplete frame that the client writes, and the one that it reads.
    buffers: [BytesMut; 2],
}

impl Tap {
    fn pass(&mut self, way: usize, bytes: &[u8]) {
        self.buffers[way].extend_from_slice(bytes);
        loop {
            let buffer = &mut self.buffers[way];
            if buffer.starts_with(b"A") {
                match buffer.len() {
                    ..8 => return,
                    _ => buffer.advance(8),
                }
            }
            let Some(frame) = OwnedFrame::split_from(buffer, &Limits::UNLIMITED).unwrap() else {
                return;
            };
            self.follow_replays(way == 1, &frame);
            if let Some(id) = frame.as_raw().method_id() {
                self.see(way == 1, id, &frame);
                self.follow_bindings(id, &frame);
                self.spring(id);
            } else if frame.kind == BODY && self.stage.is_recorded() {
                let start = String::from_utf8_lossy(&frame.payload[..frame.payload.len().min(6)]);
                let id = start
                    .parse::<usize>()
                    .map_or(String::new(), |id| format!(" of message {id}"));
                let (number, channel, arrow) = (self.number, frame.channel, ["->", "<-"][way]);
                self.stage
                    .note(format_args!("{number}.{channel} {arrow} body{id}"));
            }
        }
    }

    fn see(&self, is_from_broker: bool, id: MethodId, frame: &OwnedFrame) {
        let (stage, number, channel) = (&self.stage, self.number, frame.channel);
        let arrow = if is_from_broker { "<-" } else { "->" };
        let method = stage.is_recorded().then(|| frame.method()).flatten();
        let details = method.map(details).unwrap_or_default();
        stage.note(format_args!("{number}.{channel} {arrow} {id} {details}"));
        let close = |code: ReplyCode, text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            if text.contains("timed out") {
                stage.strike("consumer timeout", 0);
            } else if (501..=505).contains(&code.0) || text.contains("unknown delivery tag") {
                stage.fault(format_args!(
                    "connection {number} breaks the protocol: {text}"
                ));
            }
        };
        match id {
            MethodId::CHANNEL_OPEN => stage.wires().all[number].channels.push(channel),
            MethodId::CHANNEL_CLOSE_OK => stage.wires().all[number]
                .channels
                .retain(|it| *it != channel),
            MethodId::QUEUE_DECLARE => {
                if let Some(Method::QueueDeclare(it)) = frame.method()
                    && stage.wires().expired.iter().any(|name| it.queue == **name)
                {
                    stage.fault(format_args!(
                        "{} has expired, and is declared again",
                        it.queue
                    ));
                }
            }
            MethodId::BASIC_PUBLISH => stage.wires().all[number].publishes += 1,
            // RabbitMQ 4.3 ends a consumer that has timed out in this way.
            MethodId::BASIC_CANCEL
                if is_from_broker && stage.plan.queues.iter().any(|it| it.consumer_timeout) =>
            {
                stage.strike("consumer timeout", 0);
            }
            MethodId::CHANNEL_CLOSE | MethodId::CONNECTION_CLOSE => match frame.method() {
                Some(Method::ChannelClose(it)) => close(it.reply_code, it.reply_text.as_bytes()),
                Some(Method::ConnectionClose(it)) => close(it.reply_code, it.reply_text.as_bytes()),
                _ => {}
            },
            _ => {}
        }
    }

    /// An exchange without its binding drops a message that is not mandatory, and the broker reports success.
    fn follow_bindings(&self, id: MethodId, frame: &OwnedFrame) {
        let wires = &mut *self.stage.wires();
        let (service, unbound) = (wires.all[self.number].service, &mut wires.unbound);
        if unbound.is_empty() && id != MethodId::EXCHANGE_DECLARE {
            return;
        }
        match frame.method() {
            Some(Method::ExchangeDeclare(it)) if !it.passive => {
                let name = it.exchange.to_string();
                if wires.deleted.remove(&name) || !it.durable || it.auto_delete {
                    unbound.insert((service, name));
                }
            }
            Some(Method::QueueBind(it)) => _ = unbound.remove(&(service, it.exchange.to_string())),
            // The question whether the broker has disk space again, which the client rolls back.
            Some(Method::BasicPublish(it)) if it.routing_key == "amq.none" => {}
            Some(Method::BasicPublish(it))
                if !it.mandatory && unbound.contains(&(service, it.exchange.to_string())) =>
            {
                let exchange = it.exchange;
                self.stage.fault(format_args!(
                    "service {service} publishes to {exchange} before its binding"
                ));
            }
            _ => {}
        }
    }

    fn follow_replays(&self, is_from_broker: bool, frame: &OwnedFrame) {
        let (taken, channel) = (
            &mut self.stage.wires().all[self.number].taken,
            frame.channel,
        );
        if taken.is_empty() && frame.as_raw().method_id() != Some(MethodId::BASIC_GET_OK) {
            return;
        }
        match frame.method() {
            Some(Method::BasicGetOk(it)) if it.routing_key.as_bytes().ends_with(b".parked") => {
                taken.push(Taken {
                    channel,
                    tag: it.delivery_tag,
                    at: self.stage.now(),
                    id: None,
                });
            }
            Some(Method::BasicAck(ack)) if !is_from_broker => taken.retain(|it| {
                let is_acked =
                    it.tag == ack.delivery_tag || ack.multiple && it.tag < ack.delivery_tag;
                it.channel != channel || !is_acked
            }),
            None if is_from_broker && frame.kind == BODY => {
                if let Some(last) = taken.iter_mut().rfind(|it| it.channel == channel) {
                    last.id.get_or_insert_with(|| id_of(&frame.payload));
                }
            }
            _ => {}
        }
    }

    fn spring(&self, id: MethodId) {
        let mut wires = self.stage.wires();
        let Some(place) = wires.traps.iter().position(|(method, _)| *method == id) else {
            return;
        };
        let (_, trap) = wires.traps.remove(place);
        drop(wires);
        self.stage.strike("trap", 1);
        match (trap, self.stage.broker.client(&self.number.to_string())) {
            (Trap::Break(how), _) => self.end.break_off(how),
            (Trap::InternalError, Some(client)) => {
                client.close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR")
            }
            (Trap::Silence, Some(client)) => {
                let (stage, fault) = (self.stage.clone(), self.stage.begin_fault("silent trap", 0));
                stage.wires().silences += 1;
                client.silence();
                tokio::spawn(async move {
                    sleep(stage.plan.deadline + Duration::from_millis(200)).await;
                    client.resume();
                    stage.wires().silences -= 1;
                    stage.end_fault(fault);
                });
            }
            (Trap::InternalError | Trap::Silence, None) => {}
        }
    }
}

/// Consumer tags and the names of reply queues come from the operating system, so the trace leaves them out.
fn details(method: Method<'_>) -> String {
    let is_for_replies = |queue: &[u8]| queue.starts_with(b"replies.");
    match method {
        Method::QueueDeclare(it) if is_for_replies(it.queue.as_bytes()) => String::new(),
        Method::BasicConsume(it) if is_for_replies(it.queue.as_bytes()) => String::new(),
        Method::QueueDeclare(it) => it.queue.to_string(),
        Method::QueueDelete(it) => it.queue.to_string(),
        Method::QueueBind(it) => format!("{} to {}", it.queue, it.exchange),
        Method::BasicConsume(it) => it.queue.to_string(),
        Method::BasicPublish(it) => format!("to {:?}", it.exchange),
        Method::BasicDeliver(it) => format!("tag {}", it.delivery_tag),
        Method::BasicAck(it) => format!("tag {}, multiple: {}", it.delivery_tag, it.multiple),
        Method::BasicNack(it) => format!("tag {}, multiple: {}", it.delivery_tag, it.multiple),
        Method::BasicReject(it) => format!("tag {}, requeue: {}", it.delivery_tag, it.requeue),
        Method::ChannelClose(it) => format!("{} {}", it.reply_code.0, it.reply_text),
        Method::ConnectionClose(it) => format!("{} {}", it.reply_code.0, it.reply_text),
        _ => String::new(),
    }
}

impl AsyncRead for Tap {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.end).poll_read(cx, buffer))?;
        self.pass(1, &buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tap {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.end).poll_write(cx, bytes))?;
        self.pass(0, &bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.end).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.end).poll_shutdown(cx)
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        let wire = &mut self.stage.wires().all[self.number];
        wire.is_open = false;
        for fault in wire.faults.drain(..) {
            self.stage.end_fault(fault);
        }
    }
}
