//! The budget of each program. Work it out from the protocol; never copy it from the output.
//!
//! Each row may also open and close one connection, and close the channels that it has opened.
//! It may send no other method, and wait for no timer that it does not name.

use amqp_client::QueueType::{Classic, Quorum};

use super::client::{Sender, jobs, results, shop};
use super::row::Row;
use super::{client, connection};

// Round trips. A channel waits for each reply before its next request, but channels work at once.
// `Client` waits neither for open-ok before a declaration or tx.select, nor for confirm.select-ok,
// and the channel of a declaration serves the next caller.
const CONNECT: u128 = 3;
const OPEN: u128 = 1;
const SELECT: u128 = 1;
const DECLARE: u128 = 1;
const BIND: u128 = 1;
const CONFIRM: u128 = 1;
const COMMIT: u128 = 1;
const ROLLBACK: u128 = 1;
const GET: u128 = 1;
/// With basic.qos, whose reply nothing waits for.
const CONSUME: u128 = 1;
/// From an ack or a publish to the delivery that it causes.
const DELIVER: u128 = 1;
const FLUSH: u128 = 1;
/// Before a close, its reply proves that the acks are in effect.
const CANCEL: u128 = 1;
const CLOSE: u128 = 1;
/// A passive declaration, without which a full queue would silently drop a commit's messages.
const ASK_LENGTH: u128 = 1;
const SUBSCRIBE: u128 = OPEN + CONSUME;
/// One round trip finds the queue, and one declares all those for its failed messages.
const START_WORKER: u128 = 2 * DECLARE + CONSUME;
/// With settlements behind the cancel, which only close-ok proves.
const UNSUBSCRIBE: u128 = CANCEL + CLOSE;
/// One commit requeues the unread deliveries, and one those that are dropped or arrive late.
const UNSUBSCRIBE_TX: u128 = UNSUBSCRIBE + 2 * COMMIT;

// Methods.
const PUBLISHER: &str = "channel.open, confirm.select";
const CONSUMER: &str = "channel.open, basic.qos, basic.consume, basic.cancel";
const SECOND_CONNECTION: &str =
    "connection.start-ok, connection.tune-ok, connection.open, connection.close";
const QUEUE: &str = "channel.open, queue.declare";

// Reasons to wait for a timer.
const CROSSED_CANCEL: &str = "a close would fail the deliveries that have crossed the cancel";
const HELD_BACK: &str = "no reply tells that a quorum queue has the acks that were held back";
const UNKNOWN_TYPE: &str = "it may be a quorum queue, and hold back a requeue behind many acks";
const HAND_OVER: &str = "only a full prefetch lets a close hand the queue over in order";

macro_rules! row {
    ($program:path $(, $argument:expr)?) => {
        Row::new(stringify!($program $(, $argument)?), |stage| {
            Box::pin($program(stage $(, $argument)?))
        })
    };
}

pub(super) fn rows() -> Vec<Row> {
    vec![
        // The README, the guide and RabbitMQ's tutorials.
        row!(connection::hello_world)
            .round_trips(OPEN + DECLARE + CONSUME + CANCEL)
            .sends(CONSUMER)
            .sends("queue.declare, basic.publish, basic.ack")
            .peak_channels(1),
        row!(connection::confirm_100_publishes)
            .round_trips(OPEN + SELECT + DECLARE + CONFIRM)
            .sends(PUBLISHER)
            .sends("queue.declare, 100 basic.publish")
            .peak_channels(1),
        row!(connection::get_100_messages)
            .round_trips(OPEN + 100 * GET)
            .sends("channel.open, 100 basic.get, 100 basic.ack")
            .peak_channels(1),
        row!(client::hello_world)
            .round_trips(DECLARE + CONFIRM + SUBSCRIBE + CANCEL)
            .sends(SECOND_CONNECTION)
            .sends("queue.declare")
            .sends(PUBLISHER)
            .sends(CONSUMER)
            .sends("basic.publish, basic.ack")
            .peak_channels(2),
        row!(client::declare_and_publish_one)
            .round_trips(DECLARE + CONFIRM)
            .sends(PUBLISHER)
            .sends("queue.declare, basic.publish")
            .peak_channels(1),
        row!(client::two_readers_share_20_jobs)
            .round_trips(SUBSCRIBE + 9 * DELIVER + UNSUBSCRIBE)
            .sends(CONSUMER)
            .sends(CONSUMER)
            .sends("20 basic.ack")
            .peak_channels(2),
        // A consumer without acks takes no idle channel. The publish waits for the second connection.
        row!(client::subscribe_to_a_topic)
            .round_trips(DECLARE + BIND + SUBSCRIBE + CONNECT + OPEN + CONFIRM + CANCEL)
            .sends(SECOND_CONNECTION)
            .sends("2 channel.open, exchange.declare, queue.declare, queue.bind")
            .sends(PUBLISHER)
            .sends("channel.open, basic.consume, basic.cancel, basic.publish")
            .peak_channels(3),
        // The first request is sent while the server starts.
        row!(client::serve_20_requests)
            .round_trips(DECLARE + SUBSCRIBE + OPEN + 39 * DELIVER + UNSUBSCRIBE)
            .sends(SECOND_CONNECTION)
            .sends(QUEUE)
            .sends(CONSUMER)
            .sends(PUBLISHER)
            .sends(PUBLISHER)
            .sends("basic.consume, 40 basic.publish, 20 basic.ack")
            .peak_channels(3),
        row!(client::ten_batches_of_100)
            .round_trips(OPEN + 10 * CONFIRM)
            .sends(PUBLISHER)
            .sends("1000 basic.publish")
            .peak_channels(1),
        row!(client::ten_ordered_pages_of_100)
            .round_trips(OPEN + 10 * CONFIRM)
            .sends(PUBLISHER)
            .sends("1000 basic.publish")
            .peak_channels(1),
        row!(client::fire_and_forget_100)
            .round_trips(OPEN)
            .sends("channel.open, 100 basic.publish")
            .peak_channels(1),
        // One channel declares the way back, the retry queue and its exchange, and another one the
        // parked queue.
        row!(client::a_worker_handles_100_jobs, &["jobs.parked"])
            .round_trips(START_WORKER + 4 * DELIVER + UNSUBSCRIBE)
            .sends(CONSUMER)
            .sends("channel.open, 3 queue.declare, 2 exchange.declare, 2 queue.bind")
            .sends("100 basic.ack")
            .peak_channels(2),
        // Only refusals tell that the parked queue is new, and that it is a classic one.
        row!(client::a_worker_handles_100_jobs, &[])
            .round_trips(START_WORKER + DECLARE + 4 * DELIVER + UNSUBSCRIBE)
            .sends(CONSUMER)
            .sends("2 channel.open, 5 queue.declare, 2 exchange.declare, 2 queue.bind")
            .sends("2 channel.close-ok, 100 basic.ack")
            .peak_channels(3),
        row!(client::pass_100_jobs_on, Sender::Handler)
            .round_trips(SUBSCRIBE + OPEN + 5 * CONFIRM + 4 * DELIVER + UNSUBSCRIBE)
            .sends(SECOND_CONNECTION)
            .sends(CONSUMER)
            .sends(PUBLISHER)
            .sends("100 basic.publish, 100 basic.ack")
            .peak_channels(2),
        // Only the first result opens the second connection.
        row!(client::pass_100_jobs_on, Sender::Worker)
            .round_trips(SUBSCRIBE + OPEN + 5 * CONFIRM + 4 * DELIVER + UNSUBSCRIBE)
            .round_trips(CONNECT)
            .sends(SECOND_CONNECTION)
            .sends(CONSUMER)
            .sends(PUBLISHER)
            .sends("100 basic.publish, 100 basic.ack")
            .peak_channels(2),
        row!(client::read_300_from_a_stream)
            .round_trips(DECLARE + CONSUME + 2 * DELIVER + CANCEL)
            .sends(QUEUE)
            .sends(CONSUMER)
            .sends("300 basic.ack")
            .peak_channels(1),
        // Closing and flushing.
        row!(connection::close_after_100_acks, Classic)
            .round_trips(OPEN + DECLARE + CONSUME + CANCEL + CLOSE)
            .sends(CONSUMER)
            .sends("queue.declare, 100 basic.ack")
            .peak_channels(1),
        row!(connection::close_after_100_acks, Quorum)
            .round_trips(OPEN + DECLARE + CONSUME + CANCEL + CLOSE)
            .sends(CONSUMER)
            .sends("queue.declare, 100 basic.ack")
            .peak_channels(1)
            .waits_ms(200, CROSSED_CANCEL),
        row!(connection::publish_100_and_flush)
            .round_trips(OPEN + FLUSH)
            .sends("channel.open, 100 basic.publish, channel.flow")
            .peak_channels(1),
        row!(connection::flush_100_acks_and_publishes, Classic)
            .round_trips(OPEN + DECLARE + CONSUME + 9 * DELIVER + FLUSH + CANCEL)
            .sends(CONSUMER)
            .sends("queue.declare, 100 basic.ack, 100 basic.publish, channel.flow")
            .peak_channels(1),
        row!(connection::flush_100_acks_and_publishes, Quorum)
            .round_trips(OPEN + DECLARE + CONSUME + 9 * DELIVER + FLUSH + CANCEL)
            .sends(CONSUMER)
            .sends("queue.declare, 100 basic.ack, 100 basic.publish, channel.flow")
            .peak_channels(1)
            .waits_ms(200, HELD_BACK),
        row!(client::close_after_100_acks, jobs(Classic))
            .round_trips(DECLARE + CONSUME + UNSUBSCRIBE)
            .sends(QUEUE)
            .sends(CONSUMER)
            .sends("100 basic.ack")
            .peak_channels(1),
        row!(client::close_after_100_acks, jobs(Quorum))
            .round_trips(DECLARE + CONSUME + UNSUBSCRIBE)
            .sends(QUEUE)
            .sends(CONSUMER)
            .sends("100 basic.ack")
            .peak_channels(1)
            .waits_ms(200, CROSSED_CANCEL),
        row!(
            client::close_after_100_acks,
            jobs(Classic).single_active_consumer()
        )
        .round_trips(DECLARE + CONSUME + UNSUBSCRIBE)
        .sends(QUEUE)
        .sends(CONSUMER)
        .sends("100 basic.ack")
        .peak_channels(1)
        .waits_ms(500, HAND_OVER),
        row!(client::leave_a_backlog)
            .round_trips(SUBSCRIBE + UNSUBSCRIBE)
            .sends(CONSUMER)
            .sends("50 basic.ack, basic.nack")
            .peak_channels(1)
            .waits_ms(200, UNKNOWN_TYPE),
        row!(client::get_100_and_then_ack)
            .round_trips(DECLARE + 100 * GET)
            .sends(QUEUE)
            .sends("channel.open, 100 basic.get, 100 basic.ack")
            .peak_channels(1),
        row!(client::poll_an_empty_queue_20_times)
            .round_trips(OPEN + 20 * GET)
            .sends("channel.open, 20 basic.get")
            .peak_channels(1),
        // A replay looks for its queue and asks for its type. On a second connection, it tries the
        // right to publish, declares the way back, and tries that too. Its rounds grow from 1 to
        // 64 messages, and each is fetched while the one before is copied. The queue has no consumer,
        // so the replay asks for its length after each of the 11 rounds, on a channel of its own.
        row!(client::replay_351_parked_messages)
            .round_trips(DECLARE + CONSUME + CONNECT + 2 * (SELECT + ROLLBACK))
            .round_trips(OPEN + DECLARE + BIND)
            .round_trips(OPEN + GET + OPEN + 11 * (CONFIRM + ASK_LENGTH) + CLOSE)
            .sends(SECOND_CONNECTION)
            .sends("6 channel.open, 12 queue.declare, basic.qos, basic.consume, channel.close-ok")
            .sends("2 tx.select, 2 basic.publish, 2 tx.rollback, exchange.declare, queue.bind")
            .sends(PUBLISHER)
            .sends("351 basic.get, 351 basic.publish, 351 basic.ack")
            .peak_channels(4)
            .waits_ms(200, HELD_BACK),
        // Short lives. A dropped channel closes while the next one opens.
        row!(connection::close_a_channel_for_each_of_20_requests)
            .round_trips(20 * (OPEN + CONSUME + GET + DELIVER + CANCEL + CLOSE))
            .sends("20 channel.open, 20 basic.consume, 20 basic.cancel")
            .sends("40 basic.publish, 20 basic.get")
            .peak_channels(1),
        row!(connection::drop_a_channel_for_each_of_20_jobs)
            .round_trips(20 * SUBSCRIBE + UNSUBSCRIBE)
            .sends("20 channel.open, 20 basic.qos, 20 basic.consume, 20 basic.cancel")
            .sends("20 basic.ack")
            .peak_channels(2),
        // A subscription waits for the cancel of the one before, which keeps the queue's order.
        // Each job comes from another program, in half a round trip.
        row!(client::subscribe_for_each_of_20_jobs)
            .round_trips(20 * (SUBSCRIBE + CANCEL) + 20 * DELIVER / 2 + CLOSE)
            .sends("20 channel.open, 20 basic.qos, 20 basic.consume, 20 basic.cancel")
            .sends("20 basic.ack")
            .peak_channels(2),
        row!(client::tasks_get_10_each, 1)
            .round_trips(OPEN + 10 * GET)
            .sends("channel.open, 10 basic.get, 10 basic.ack")
            .peak_channels(1),
        // Many tasks at once. A channel takes eight gets at a time.
        row!(client::tasks_get_10_each, 50)
            .round_trips(OPEN + 10 * GET)
            .sends("7 channel.open, 500 basic.get, 500 basic.ack")
            .peak_channels(7),
        row!(client::fifty_tasks_publish_10_each)
            .round_trips(OPEN + 10 * CONFIRM)
            .sends(PUBLISHER)
            .sends("500 basic.publish")
            .peak_channels(1),
        row!(connection::fifty_tasks_with_a_channel_each)
            .round_trips(OPEN + SELECT + CONFIRM + CLOSE)
            .sends("50 channel.open, 50 confirm.select, 50 basic.publish")
            .peak_channels(50),
        row!(client::ordered_publishers_send_each_second)
            .round_trips(OPEN + 50 * CONFIRM)
            .sends("64 channel.open, 64 confirm.select, 3200 basic.publish")
            .peak_channels(64)
            .waits_ms(50_000, "the program itself sleeps"),
        // Large topologies. The client declares 32 queues or 256 bindings at a time.
        row!(client::declare_and_consume_96_queues)
            .round_trips(3 * DECLARE + BIND + CONFIRM + SUBSCRIBE + CANCEL)
            .sends(SECOND_CONNECTION)
            .sends("32 channel.open, 96 queue.declare, 96 queue.bind")
            .sends("96 channel.open, 96 basic.qos, 96 basic.consume, 96 basic.cancel")
            .sends(PUBLISHER)
            .sends("basic.publish, 96 basic.ack")
            .peak_channels(97),
        row!(client::miss_2000_bindings, shop())
            .round_trips(DECLARE + 8 * BIND + 11 * CONFIRM)
            .sends("2 channel.open, exchange.declare, 2000 queue.bind, 31 basic.publish")
            .sends(PUBLISHER)
            .peak_channels(2),
        row!(client::miss_2000_bindings, shop().passive())
            .round_trips(DECLARE + 8 * BIND + 11 * CONFIRM)
            .sends("2 channel.open, exchange.declare, 2000 queue.bind, 31 basic.publish")
            .sends(PUBLISHER)
            .peak_channels(2),
        // Transactions.
        row!(connection::commit_20_acks_with_results)
            .round_trips(SUBSCRIBE + SELECT + 20 * COMMIT + CANCEL)
            .sends(CONSUMER)
            .sends("tx.select, 20 basic.publish, 20 basic.ack, 20 tx.commit")
            .peak_channels(1),
        row!(client::commit_20_publishes)
            .round_trips(DECLARE + SELECT + 20 * COMMIT)
            .sends(QUEUE)
            .sends("tx.select, 20 basic.publish, 20 tx.commit")
            .peak_channels(1),
        row!(client::begin_20_transactions, 1)
            .round_trips(OPEN + 20 * CONFIRM)
            .sends(PUBLISHER)
            .sends("20 basic.publish")
            .peak_channels(1),
        // One question for the type of the queue serves all commits.
        row!(client::begin_20_transactions, 2)
            .round_trips(SUBSCRIBE + SELECT + 20 * COMMIT)
            .sends("channel.open, basic.qos, basic.consume, channel.close-ok")
            .sends("channel.open, tx.select, 40 basic.publish, 20 tx.commit")
            .peak_channels(1),
        // A commit asks about eight queues at most.
        row!(client::commit_into_100_queues_of_others)
            .round_trips(8 * SUBSCRIBE + SELECT + COMMIT)
            .sends("8 channel.open, 8 basic.qos, 8 basic.consume, 8 channel.close-ok")
            .sends("channel.open, tx.select, 100 basic.publish, tx.commit")
            .peak_channels(2),
        row!(
            client::commit_20_acks_with_results,
            Some(results().queue_type(Classic))
        )
        .round_trips(DECLARE + SELECT + CONSUME + 20 * COMMIT + UNSUBSCRIBE_TX)
        .sends(CONSUMER)
        .sends("queue.declare, tx.select, 20 basic.publish, 20 basic.ack, 22 tx.commit")
        .peak_channels(1),
        // The broker names the type when it refuses a consumer.
        row!(client::commit_20_acks_with_results, Some(results()))
            .round_trips(DECLARE + SELECT + CONSUME + 20 * COMMIT + UNSUBSCRIBE_TX)
            .round_trips(SUBSCRIBE)
            .sends(CONSUMER)
            .sends("queue.declare, tx.select, 20 basic.publish, 20 basic.ack, 22 tx.commit")
            .sends("channel.open, basic.qos, basic.consume, channel.close-ok")
            .peak_channels(2),
        // On an unknown route, the ack waits for the confirm.
        row!(client::commit_20_acks_with_results, None)
            .round_trips(SELECT + CONSUME + 20 * COMMIT + UNSUBSCRIBE_TX)
            .round_trips(OPEN + 20 * CONFIRM)
            .sends(CONSUMER)
            .sends(PUBLISHER)
            .sends("tx.select, 20 basic.publish, 20 basic.ack, 22 tx.commit")
            .peak_channels(2),
        row!(client::commit_next_steps_into_a_nearly_full_queue)
            .round_trips(OPEN + DECLARE + SUBSCRIBE + SELECT + 360 * COMMIT + UNSUBSCRIBE_TX)
            .round_trips(OPEN + 180 * ASK_LENGTH)
            .round_trips(OPEN + SELECT + 180 * CONFIRM)
            .sends(PUBLISHER)
            .sends(QUEUE)
            .sends(CONSUMER)
            .sends("tx.select, 180 basic.publish, 360 basic.ack, 362 tx.commit")
            .sends("channel.open, 180 queue.declare")
            .peak_channels(3),
        row!(client::commit_a_large_result_and_299_small_ones)
            .round_trips(OPEN + DECLARE + OPEN + 300 * ASK_LENGTH)
            .round_trips(OPEN + SELECT + 300 * CONFIRM)
            .sends(PUBLISHER)
            .sends(QUEUE)
            .sends("300 basic.publish")
            .sends("channel.open, 300 queue.declare")
            .peak_channels(2),
        // The first commit of several messages tries out whether the broker takes their size.
        row!(client::commit_5_times_into_ten_queues_with_limits)
            .round_trips(OPEN + DECLARE + OPEN + 5 * ASK_LENGTH)
            .round_trips(SELECT + ROLLBACK)
            .sends("channel.open, tx.select, basic.publish, tx.rollback")
            .round_trips(OPEN + SELECT + 5 * CONFIRM)
            .sends(PUBLISHER)
            .sends("10 channel.open, 10 queue.declare")
            .sends("50 basic.publish")
            .sends("10 channel.open, 50 queue.declare")
            .peak_channels(11),
    ]
}
