//! The loads with hopf-amqp. A program can publish and ack only in callbacks on the client's own
//! thread, so the loads with many tasks are left out.
//!
//! The client has no backpressure, and drops the connection if more than 4 MiB wait to be written.
//! The frames of a whole window of publishes must fit into that limit.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use hopf_amqp::client::{
    AmqpClient, AmqpClientControl as Control, AmqpClientDriver, AmqpClientHandlerFactory,
    BasicReturnInfo,
};
use hopf_amqp::codec::{BasicProperties, FieldTable, FieldValue};
use hopf_core::{Runtime, RuntimeConfig, StorageConfig};
use tokio::sync::mpsc;

use amqp_benches::load::{self, Failure, Meter, Options, Work};
use amqp_benches::workload::{ATTEMPT_HEADER, CONTENT_TYPE, Contents, Ids, Kind};

const CHANNEL: u16 = 1;
const TAG: &str = "load";
const PERSISTENT: u8 = 2;
const REPLY_SUCCESS: u16 = 200;

fn main() -> Result<(), Failure> {
    load::program(run)
}

async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard || options.ack_every != 1 || options.ca.is_some() {
        return options.not_done();
    }
    match options.work {
        Work::Confirmed | Work::Consume => {}
        Work::Tasks | Work::Worker | Work::Fill => return options.not_done(),
    }

    // A connection uses one thread. The default pools would only make the start dearer.
    let runtime = Arc::new(Runtime::start(RuntimeConfig {
        worker_threads: 1,
        storage: StorageConfig {
            threads: 1,
            ..Default::default()
        },
        ..Default::default()
    })?);
    let (result, mut results) = mpsc::unbounded_channel();
    let load = Load {
        options,
        meter,
        result,
    };
    AmqpClient::from_addr(options.address).connect(&runtime, Arc::new(load))?;
    let result = results.recv().await.ok_or("the client has ended")?;

    // The sleeps of a thread can be counted only while the thread lives.
    std::mem::forget(runtime);
    result
}

#[derive(Clone)]
struct Load {
    options: &'static Options,
    meter: &'static Meter,
    /// The first result ends the load.
    result: mpsc::UnboundedSender<Result<(), Failure>>,
}

impl AmqpClientHandlerFactory for Load {
    fn create(&self) -> Box<dyn AmqpClientDriver> {
        Box::new(Driver {
            load: self.clone(),
            window: None,
            delivery: Delivery::default(),
            is_closing: false,
        })
    }
}

struct Driver {
    load: Load,
    /// `None` in a consumer.
    window: Option<Window>,
    delivery: Delivery,
    is_closing: bool,
}

/// A delivery, which arrives in parts. The buffers are reused.
#[derive(Default)]
struct Delivery {
    tag: u64,
    id: Option<String>,
    attempt: Option<i64>,
    len: u64,
    body: Vec<u8>,
    is_checked: bool,
}

impl Driver {
    fn check_delivery(&self, body: &[u8]) {
        let Delivery { id, attempt, .. } = &self.delivery;
        let id = id.as_deref().map(str::as_bytes);
        if let Err(error) = self.load.options.check_delivery(body, id, *attempt) {
            self.fail(error);
        }
    }

    fn close(&mut self, client: &mut dyn Control) {
        self.is_closing = true;
        client.connection_close(REPLY_SUCCESS, "");
    }

    fn fail(&self, failure: impl Display) {
        _ = self.load.result.send(Err(failure.to_string().into()));
    }
}

impl AmqpClientDriver for Driver {
    fn on_connection_open(&mut self, client: &mut dyn Control) {
        client.channel_open(CHANNEL);
    }

    fn on_channel_open(&mut self, client: &mut dyn Control, _: u16) {
        if self.load.options.work != Work::Consume {
            return client.confirm_select(CHANNEL);
        }
        match self.load.options.prefetch() {
            Ok(prefetch) => client.basic_qos(CHANNEL, 0, prefetch, false),
            Err(error) => self.fail(error),
        }
    }

    fn on_confirm_select_ok(&mut self, client: &mut dyn Control, _: u16) {
        let window = self.window.insert(Window::new(&self.load));
        window.fill(client);
        if window.acked.is_empty() {
            self.close(client);
        }
    }

    fn on_ack(&mut self, client: &mut dyn Control, _: u16, tag: u64, multiple: bool) {
        let Some(window) = &mut self.window else {
            return self.fail("a confirm without a publish");
        };
        if let Err(error) = window.settle(tag, multiple) {
            return self.fail(error);
        }

        window.fill(client);
        if window.acked.is_empty() {
            self.close(client);
        }
    }

    fn on_nack(&mut self, _: &mut dyn Control, _: u16, tag: u64, _: bool, _: bool) {
        self.fail(format!("not acked: {tag}"));
    }

    fn on_return_start(&mut self, _: u16, returned: &BasicReturnInfo) {
        self.fail(format!("returned: {}", returned.reply_text));
    }

    fn on_basic_qos_ok(&mut self, client: &mut dyn Control, _: u16) {
        let queue = self.load.options.source();
        let arguments = FieldTable::new();
        client.basic_consume(CHANNEL, &queue, TAG, false, false, false, &arguments);
    }

    fn on_delivery_start(
        &mut self,
        _: u16,
        _: &str,
        tag: u64,
        _: bool,
        _: &str,
        _: &str,
        properties: &BasicProperties,
        len: u64,
    ) {
        let headers = properties.headers.as_ref();
        self.delivery.attempt = match headers.and_then(|headers| headers.get(ATTEMPT_HEADER)) {
            Some(FieldValue::I64(attempt)) => Some(*attempt),
            _ => None,
        };
        self.delivery.tag = tag;
        self.delivery.id.clone_from(&properties.message_id);
        self.delivery.len = len;
        self.delivery.body.clear();
        self.delivery.is_checked = false;
    }

    fn on_delivery_data(&mut self, _: u16, part: &[u8]) {
        // A body in one frame, which is the usual case, is checked without a copy.
        if part.len() as u64 == self.delivery.len {
            self.delivery.is_checked = true;
            return self.check_delivery(part);
        }
        self.delivery.body.extend_from_slice(part);
    }

    fn on_delivery_complete(&mut self, client: &mut dyn Control, _: u16) {
        if self.delivery.tag > self.load.options.total() {
            return;
        }
        if !self.delivery.is_checked {
            self.check_delivery(&self.delivery.body);
        }

        client.basic_ack(CHANNEL, self.delivery.tag, false);
        if self.load.meter.handled() {
            // A quorum queue may lose the last acks of a consumer that closes without a cancel.
            client.basic_cancel(CHANNEL, TAG);
        }
    }

    fn on_cancel_ok(&mut self, client: &mut dyn Control, _: u16, _: &str) {
        self.close(client);
    }

    fn on_consumer_cancelled(&mut self, _: &mut dyn Control, _: u16, _: &str) {
        self.fail("the consumer has ended");
    }

    fn on_channel_close(&mut self, _: &mut dyn Control, _: u16, code: u16, text: &str) {
        self.fail(format!("the broker closed the channel: {code} {text}"));
    }

    fn on_connection_close(&mut self, code: u16, text: &str) {
        self.fail(format!("the broker closed the connection: {code} {text}"));
    }

    fn on_error(&mut self, error: &io::Error) {
        self.fail(error);
    }

    // `connection.close-ok` has no callback of its own.
    fn on_disconnected(&mut self) {
        match self.is_closing {
            true => _ = self.load.result.send(Ok(())),
            false => self.fail("disconnected"),
        }
    }

    fn on_consume_ok(&mut self, _: &mut dyn Control, _: u16, _: &str) {}
    fn on_exchange_declare_ok(&mut self, _: &mut dyn Control, _: u16) {}
    fn on_queue_declare_ok(&mut self, _: &mut dyn Control, _: u16, _: &str, _: u32, _: u32) {}
}

/// The publishes in flight. As in the loops of the other peers, the oldest confirm makes room.
struct Window {
    meter: &'static Meter,
    size: usize,
    messages: Contents,
    properties: BasicProperties,
    phases: Box<dyn Iterator<Item = Range<u64>> + Send>,
    numbers: Range<u64>,
    /// The number of the oldest message in flight. Its delivery tag is greater by one.
    oldest: u64,
    /// Whether each message is acked, from the oldest on.
    acked: VecDeque<bool>,
}

impl Window {
    fn new(load: &Load) -> Window {
        Window {
            meter: load.meter,
            size: load.options.window,
            messages: load.options.contents(),
            properties: BasicProperties {
                content_type: Some(CONTENT_TYPE.into()),
                delivery_mode: Some(PERSISTENT),
                ..BasicProperties::new()
            },
            phases: Box::new(load.meter.phases()),
            numbers: 0..0,
            oldest: 0,
            acked: VecDeque::with_capacity(load.options.window),
        }
    }

    /// Publishes while there is room. Leaves the window empty only once all messages are acked.
    fn fill(&mut self, client: &mut dyn Control) {
        while self.acked.len() < self.size {
            if let Some(number) = self.numbers.next() {
                self.publish(client, number);
            } else if self.acked.is_empty()
                && let Some(numbers) = self.phases.next()
            {
                self.numbers = numbers;
            } else {
                return;
            }
        }
    }

    fn publish(&mut self, client: &mut dyn Control, number: u64) {
        self.meter.begin(number);
        let id = self.properties.message_id.get_or_insert_default();
        id.clear();
        id.push_str(str::from_utf8(&Ids::of(number)).expect("an id has only hexadecimal digits"));

        let (key, body) = self.messages.get(number);
        client.basic_publish(CHANNEL, "", key, true, false, &self.properties, &body);
        self.acked.push_back(false);
    }

    fn settle(&mut self, tag: u64, multiple: bool) -> Result<(), Failure> {
        let last = match tag.checked_sub(self.oldest + 1) {
            Some(index) if index < self.acked.len() as u64 => index as usize,
            _ => return Err(format!("a confirm for {tag}, which is not in flight").into()),
        };
        let first = if multiple { 0 } else { last };
        for acked in self.acked.range_mut(first..=last) {
            *acked = true;
        }

        while self.acked.front() == Some(&true) {
            self.acked.pop_front();
            self.meter.end(self.oldest);
            self.oldest += 1;
        }
        Ok(())
    }
}
