//! Runs one cell: a first message that arrives, one that meets the fault, and the next one.

use std::pin::pin;
use std::time::Duration;

use amqp_client::client::Subscription;
use amqp_client::codec::MethodId;
use amqp_client::{Consume, ExchangeDelete, Message, QueueDelete};
use amqp_test_support::{live, wait};
use amqp_tests::proxy::Ending;
use tokio::time::{Instant, sleep};

use super::sender::Sender;
use super::stage::{CHANNEL_MAX, INPUTS, KEY, Stage};
use super::table::{Fault, Note, Way};
use crate::support::*;

/// The body of the message that meets the fault.
const BODY: &str = "the message under test";

/// Returns the result of the call, the number of copies, and what else has happened.
pub(super) async fn run(stage: &Stage, way: Way, fault: Fault) -> (String, usize, Vec<Note>) {
    let mut run = Run {
        stage,
        way,
        sender: Sender::new(way, stage).await,
        subscriptions: Vec::new(),
        arrived: 0,
        has_stopped: false,
        earlier_reconnects: 0,
    };
    // The first message would leave its channel to the second one.
    if fault != Fault::NoFreeChannel {
        run.must_arrive("the first message", async {}).await;
    }
    let result = run.meet(fault).await;
    let subscriptions = std::mem::take(&mut run.subscriptions);
    let end_of_the_fault = async {
        if let Fault::Alarm | Fault::NoFreeChannel = fault {
            // Lets the call begin to wait. The cell holds if it has not.
            sleep(Duration::from_millis(20)).await;
        }
        if fault == Fault::Alarm {
            stage.broker.clear_alarm().await;
        }
        drop(subscriptions);
    };
    run.must_arrive("the next message", end_of_the_fault).await;
    let notes = run.finish().await;
    (result, stage.copies(BODY).await, notes)
}

struct Run<'a> {
    stage: &'a Stage,
    way: Way,
    sender: Sender,
    /// They occupy channels.
    subscriptions: Vec<Subscription>,
    /// The messages that have met no fault.
    arrived: u32,
    has_stopped: bool,
    /// The reconnects before the message under test.
    earlier_reconnects: u64,
}

impl Run<'_> {
    /// Causes the fault, and sends the message under test.
    async fn meet(&mut self, fault: Fault) -> String {
        let (stage, name) = (self.stage, &self.stage.name);
        match fault {
            Fault::Return => self.send("unbound", message(BODY)).await,
            Fault::DeletedQueue => {
                let delete = QueueDelete::new(name);
                stage.channel().await.queue_delete(delete).await.unwrap();
                let is_back = async || stage.ready(name).await.is_some();
                self.send_until(KEY, message(BODY), is_back).await
            }
            Fault::DeletedExchange => {
                let delete = ExchangeDelete::new(name);
                stage.channel().await.exchange_delete(delete).await.unwrap();
                let is_back = async || stage.has_exchange().await;
                self.send_until(KEY, message(BODY), is_back).await
            }
            Fault::Nack | Fault::KnownLimit => self.meet_full_queue().await,
            Fault::Refusal => {
                let link = stage.proxy.link(0).await;
                let has_closed = async || {
                    let mut frames = link.to_server().frames().into_iter();
                    frames.any(|frame| frame.method == Some(MethodId::CHANNEL_CLOSE_OK))
                };
                let forged = message(BODY).user_id("nobody");
                self.send_until(KEY, forged, has_closed).await
            }
            Fault::CostlyMessage => self.send_costly(BODY).await,
            Fault::CostlyMessageAgain => {
                self.send_costly("an earlier message").await;
                self.must_arrive("a message in between", async {}).await;
                self.earlier_reconnects = stage.client.metrics().reconnects;
                self.has_stopped = false;
                self.send_costly(BODY).await
            }
            Fault::Cut => self.meet_cut().await,
            Fault::Alarm => self.meet_alarm().await,
            Fault::NoFreeChannel => self.meet_channel_limit().await,
        }
    }

    async fn meet_full_queue(&mut self) -> String {
        let stage = self.stage;
        stage.put(&stage.name).await;
        let result = {
            let mut call = pin!(self.send(KEY, message(BODY)));
            let is_repeated = || stage.proxy.count(MethodId::BASIC_NACK) >= 2;
            tokio::select! {
                result = &mut call => result,
                () = until("a second nack", is_repeated) => tokio::join!(call, stage.drain()).0,
            }
        };
        if self.way == Way::FireAndForget {
            // Only a later message on its channel shows that the broker has routed this one.
            stage.declare_queue(&stage.side_queue).await;
            self.sender.send("", &stage.side_queue, message("")).await;
            let is_routed = async || stage.ready(&stage.side_queue).await == Some(1);
            wait::until("the later message", is_routed).await;
        }
        stage.drain().await;
        result
    }

    async fn send_costly(&mut self, body: &'static str) -> String {
        let (stage, before) = (self.stage, self.earlier_reconnects);
        let key = stage.broker.costly_key(&stage.name).await;
        let has_reconnected = async || stage.client.metrics().reconnects > before;
        self.send_until(&key, message(body), has_reconnected).await
    }

    async fn meet_cut(&mut self) -> String {
        let stage = self.stage;
        let link = stage.proxy.link(0).await;
        link.to_client().hold();
        let cut = async {
            wait::until("the message", async || stage.copies(BODY).await > 0).await;
            link.cut(Ending::Reset);
        };
        let has_reconnected = async || stage.client.metrics().reconnects > 0;
        tokio::join!(self.send_until(KEY, message(BODY), has_reconnected), cut).0
    }

    async fn meet_alarm(&mut self) -> String {
        let client = &self.stage.client;
        self.stage.broker.raise_alarm().await;
        // The broker blocks a connection only when it publishes.
        let other = client.fire_and_forget();
        other.publish("", "nowhere", message("tea")).await.unwrap();
        until("the block", || !client.health().is_ready()).await;
        self.send_until_the_deadline().await
    }

    async fn meet_channel_limit(&mut self) -> String {
        let stage = self.stage;
        let has_channel = self.way == Way::ConsumeTx;
        let idle = format!("{}-idle", stage.name);
        stage.declare_queue(&idle).await;
        for _ in u16::from(has_channel)..CHANNEL_MAX {
            let subscription = stage.client.consume(Consume::new(&idle)).await;
            self.subscriptions.push(subscription.unwrap());
        }
        match has_channel {
            true => self.send(KEY, message(BODY)).await,
            false => self.send_until_the_deadline().await,
        }
    }

    async fn send(&mut self, key: &str, message: Message) -> String {
        soon("the call", self.sender.send(&self.stage.name, key, message)).await
    }

    /// `FireAndForget` returns before the fault strikes, so it waits until the client has reacted.
    /// All other ways must be ready for the next message as soon as they return.
    async fn send_until(
        &mut self,
        key: &str,
        message: Message,
        has_reacted: impl AsyncFnMut() -> bool,
    ) -> String {
        let result = self.send(key, message).await;
        if self.way == Way::FireAndForget {
            wait::until("the client to react", has_reacted).await;
        }
        result
    }

    /// The clock jumps, because the call has no answer of the broker to wait for.
    async fn send_until_the_deadline(&mut self) -> String {
        let began = Instant::now();
        let result = live::at_its_deadline(self.send(KEY, message(BODY))).await;
        assert!(
            began.elapsed().as_secs() >= 29,
            "{result} before the deadline"
        );
        result
    }

    async fn must_arrive(&mut self, body: &'static str, meanwhile: impl Future<Output = ()>) {
        let stage = self.stage;
        let call = async {
            let mut result = self.send(KEY, message(body)).await;
            if result == "NotSent(EarlierFailed)" {
                self.has_stopped = true;
                self.sender = Sender::new(self.way, stage).await;
                result = self.send(KEY, message(body)).await;
            }
            assert_eq!(result, "Ok", "{body}");
        };
        let arrival = async {
            meanwhile.await;
            wait::until(body, async || stage.copies(body).await > 0).await;
        };
        tokio::join!(call, arrival);
        self.arrived += 1;
    }

    /// Closes the client, so that the broker's state is final.
    async fn finish(self) -> Vec<Note> {
        let (stage, client) = (self.stage, &self.stage.client);
        let has_reconnected = client.metrics().reconnects > self.earlier_reconnects;
        soon("the close", client.close()).await.unwrap();
        let is_acked = self.way == Way::ConsumeTx
            && stage.ready(&stage.side_queue).await.unwrap() + self.arrived < INPUTS;
        let notes = [
            (stage.times_sent(BODY) > 1).then_some(Note::SentAgain),
            has_reconnected.then_some(Note::Reconnects),
            self.has_stopped.then_some(Note::Stops),
            is_acked.then_some(Note::Acked),
        ];
        notes.into_iter().flatten().collect()
    }
}
