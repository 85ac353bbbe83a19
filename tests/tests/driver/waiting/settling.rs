//! `wait_for_confirms`, counts, and late confirms.

use std::time::Duration;

use amqp_client::codec::{ReplyCode, connection};
use amqp_client::error::{ErrorKind, NotSent};
use amqp_client::{ConfirmOptions, Counts, Message, Outcome, UnknownReason};
use futures_util::future::{join_all, poll_immediate};

use crate::support::{
    confirm_channel, confirming, confirming_with, mandatory, poll_once, settle, timed,
};

use super::{MINUTE, given_back, publish, publish_all};

#[tokio::test(start_paused = true)]
async fn wait_is_for_what_was_published_before_while_others_publish() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let confirms = publish_all(&mut peer, &channel, &["1", "2", "3"]).await;
    let mut wait = Box::pin(channel.wait_for_confirms(MINUTE));
    assert!(poll_immediate(wait.as_mut()).await.is_none());
    let later = publish_all(&mut peer, &channel, &["4", "5", "6"]).await;
    // The confirm of a higher tag, or of some lower ones, is not enough.
    peer.send_ack(on, 4, false).await;
    peer.send_ack(on, 3, false).await;
    peer.send_ack(on, 1, false).await;
    settle().await;
    assert!(poll_immediate(wait.as_mut()).await.is_none());
    peer.send_ack(on, 2, false).await;
    let (acked, took) = timed(wait).await;
    assert_eq!(acked.unwrap(), 4);
    assert_eq!(took, Duration::ZERO);
    assert_eq!(channel.status().in_flight, 2);
    for confirm in confirms {
        assert_eq!(confirm.await, Outcome::Acked);
    }
    drop(later);
}

#[tokio::test(start_paused = true)]
async fn wait_with_nothing_outstanding_is_over_at_once() {
    let (_peer, _connection, channel, _) = confirming().await;
    let (acked, took) = timed(channel.wait_for_confirms(Duration::ZERO)).await;
    assert_eq!((acked.unwrap(), took), (0, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn wait_fails_for_nacks_and_returns() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let _confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    let third = publish(&channel, "3").await.unwrap();
    let publish_3 = peer.expect_publish().await;
    peer.send_nack(on, 1, false).await;
    peer.send_return(&publish_3, ReplyCode::NO_ROUTE, "NO_ROUTE")
        .await;
    peer.send_ack(on, 3, true).await;
    let error = channel.wait_for_confirms(MINUTE).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotAcked);
    assert_eq!(
        format!("{error:#}"),
        "not all messages were acked: 2 of 3 publishes were not acked: 1 returned, 1 nacked, 0 unknown"
    );
    let mut expected = Counts::default();
    (expected.acked, expected.nacked, expected.returned) = (1, 1, 1);
    assert_eq!(error.not_acked(), Some(expected));
    // The `Confirm` keeps its outcome.
    assert!(matches!(third.await, Outcome::Returned(_)));
}

#[tokio::test(start_paused = true)]
async fn wait_has_a_deadline_and_tells_the_counts_next_time() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let _confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    peer.send_ack(on, 1, false).await;
    let deadline = Duration::from_secs(5);
    let (result, took) = timed(channel.wait_for_confirms(deadline)).await;
    assert_eq!(
        (result.unwrap_err().kind(), took),
        (ErrorKind::Timeout, deadline)
    );
    peer.send_ack(on, 2, false).await;
    assert_eq!(channel.wait_for_confirms(deadline).await.unwrap(), 2);
    assert_eq!(channel.wait_for_confirms(deadline).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_handle_counts_for_itself() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let other = channel.clone();
    let _one = publish_all(&mut peer, &channel, &["1", "2"]).await;
    peer.send_ack(on, 2, true).await;
    assert_eq!(channel.wait_for_confirms(MINUTE).await.unwrap(), 2);
    let late = channel.clone();
    let _three = publish_all(&mut peer, &other, &["3"]).await;
    peer.send_ack(on, 3, false).await;
    assert_eq!(other.wait_for_confirms(MINUTE).await.unwrap(), 3);
    assert_eq!(channel.wait_for_confirms(MINUTE).await.unwrap(), 1);
    assert_eq!(late.wait_for_confirms(MINUTE).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn waits_that_overlap_on_one_handle_each_report_a_failure() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let _confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    let wait = || channel.wait_for_confirms(MINUTE);
    let (first, second, ()) = tokio::join!(wait(), wait(), peer.send_nack(on, 2, true));
    for result in [first, second] {
        assert_eq!(result.unwrap_err().not_acked().unwrap().nacked, 2);
    }
    assert_eq!(wait().await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_new_clone_skips_the_failures_that_were_reported() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let mut results = Vec::new();
    for tag in 1..=6 {
        // An original that has waited for its own publish is no obstacle.
        let clone = channel.clone();
        let handle = if tag == 1 { &channel } else { &clone };
        let _confirms = publish_all(&mut peer, handle, &["x"]).await;
        match tag {
            3 => peer.send_nack(on, tag, false).await,
            _ => peer.send_ack(on, tag, false).await,
        }
        results.push(handle.wait_for_confirms(MINUTE).await.ok());
    }
    assert_eq!(results, [Some(1), Some(1), None, Some(1), Some(1), Some(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_clone_that_only_waits_reports_the_failed_publish_of_another() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let _confirms = publish_all(&mut peer, &channel.clone(), &["1"]).await;
    peer.send_nack(on, 1, false).await;
    for _ in 0..2 {
        channel.clone().wait_for_confirms(MINUTE).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_clone_reports_the_failed_publish_of_its_original() {
    for another_has_waited in [false, true] {
        let (mut peer, _connection, channel, on) = confirming().await;
        let another = channel.clone();
        let _confirms = publish_all(&mut peer, &channel, &["1"]).await;
        peer.send_nack(on, 1, false).await;
        settle().await;
        if another_has_waited {
            another.wait_for_confirms(MINUTE).await.unwrap_err();
        }
        let clone = channel.clone();
        let publishing = channel.clone();
        let _more = publish_all(&mut peer, &publishing, &["2"]).await;
        peer.send_ack(on, 2, false).await;
        for handle in [&clone.clone(), &clone, &publishing, &channel] {
            let error = handle.wait_for_confirms(MINUTE).await.unwrap_err();
            assert_eq!(error.not_acked().unwrap().nacked, 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_ends_with_the_channel_and_tells_what_is_unknown() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let _confirms = publish_all(&mut peer, &channel, &["1", "2", "3"]).await;
    peer.send_ack(on, 1, false).await;
    let end = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        peer.close_channel(on, ReplyCode::NOT_FOUND, "gone").await;
    };
    let ((result, took), ()) = tokio::join!(timed(channel.wait_for_confirms(MINUTE)), end);
    let mut expected = Counts::default();
    (expected.acked, expected.unknown) = (1, 2);
    assert_eq!(result.unwrap_err().not_acked(), Some(expected));
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// The connection closes while a call waits: before, during and after half of the close deadline.
#[tokio::test(start_paused = true)]
async fn wait_ends_with_the_connection() {
    let (mut peer, connection, channel, _) =
        confirming_with(ConfirmOptions::default().timeout(None)).await;
    let _confirms = publish_all(&mut peer, &channel, &["1"]).await;
    // Each call uses its own handle, which returns the counts once.
    let wait_from = async |seconds| {
        let handle = channel.clone();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        handle.wait_for_confirms(Duration::from_secs(300)).await
    };
    let began = tokio::time::Instant::now();
    // The peer never answers the close. The connection ends after 30 s.
    let (before, draining, closing, closed) = tokio::join!(
        wait_from(0),
        wait_from(10),
        wait_from(20),
        connection.close()
    );
    assert!(closed.is_err());
    for counts in [before, draining, closing] {
        assert_eq!(counts.unwrap_err().not_acked().unwrap().unknown, 1);
    }
    let took = began.elapsed();
    assert!(took < Duration::from_secs(33), "{took:?}");
}

/// With calls on several threads at once, each count is returned once.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn counts_add_up_when_many_wait_on_one_handle() {
    let (mut peer, _connection, channel, on) = confirming().await;
    const PUBLISHES: u64 = 3000;
    let channel = std::sync::Arc::new(channel);
    let acking = tokio::spawn(async move {
        for tag in 1..=PUBLISHES {
            peer.expect_publish().await;
            peer.send_ack(on, tag, false).await;
        }
        peer
    });
    let publishing = tokio::spawn({
        let channel = channel.clone();
        async move {
            for _ in 0..PUBLISHES {
                drop(channel.publish("", "q", Message::new("x")).await.unwrap());
            }
        }
    });
    let waiting: Vec<_> = (0..4)
        .map(|_| {
            let channel = channel.clone();
            tokio::spawn(async move {
                let mut told = 0;
                for _ in 0..500 {
                    told += channel.wait_for_confirms(MINUTE).await.unwrap();
                }
                told
            })
        })
        .collect();
    let mut told: u64 = 0;
    for one in waiting {
        told += one.await.unwrap();
    }
    publishing.await.unwrap();
    let _peer = acking.await.unwrap();
    told += channel.wait_for_confirms(MINUTE).await.unwrap();
    assert_eq!(told, PUBLISHES);
}

/// The counts stay right while the connection closes, although the channel accepts no calls any more. The close is sent
/// after 15 s, and its answer may take another 15 s.
#[tokio::test(start_paused = true)]
async fn wait_ends_with_the_last_outcome_though_the_connection_still_closes() {
    let timeout = Duration::from_secs(20);
    let (mut peer, connection, channel, _) =
        confirming_with(ConfirmOptions::default().timeout(timeout)).await;
    let _confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    let close = tokio::spawn(async move { connection.close().await });
    let (result, took) = timed(channel.wait_for_confirms(MINUTE)).await;
    let counts = result.unwrap_err().not_acked().unwrap();
    assert_eq!((counts.unknown, took), (2, timeout));
    // At once if all publishes have their outcomes.
    let (acked, took) = timed(channel.wait_for_confirms(MINUTE)).await;
    assert_eq!((acked.unwrap(), took), (0, Duration::ZERO));
    assert!(close.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn counts_are_told_while_the_connection_closes() {
    let (mut peer, connection, channel, on) = confirming().await;
    let confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    peer.send_ack(on, 2, true).await;
    join_all(confirms).await;
    let mut close = Box::pin(connection.close());
    assert!(poll_once(close.as_mut()).0.is_pending());
    peer.expect::<connection::Close>(0).await;
    let status = channel.status();
    assert_eq!((status.counts.acked, status.last), (2, 2));
    let other = channel.clone();
    let closing = async {
        peer.send(0, connection::CloseOk {}).await;
        peer.expect_end().await;
    };
    let (counts, closed, ()) = tokio::join!(other.wait_for_confirms(MINUTE), close, closing);
    closed.unwrap();
    assert_eq!(counts.unwrap(), 2);
    assert_eq!(channel.status().counts.acked, 2);
}

#[tokio::test(start_paused = true)]
async fn confirm_that_does_not_come_in_time_is_unknown_and_counted_when_it_is_late() {
    let timeout = Duration::from_secs(4);
    let options = ConfirmOptions::default().timeout(timeout).max_in_flight(2);
    let (mut peer, _connection, channel, on) = confirming_with(options).await;
    let confirms = publish_all(&mut peer, &channel, &["1", "2"]).await;
    let (outcomes, took) = timed(join_all(confirms)).await;
    assert_eq!(took, timeout);
    for (outcome, body) in outcomes.into_iter().zip(["1", "2"]) {
        let Outcome::Unknown {
            publication,
            reason,
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!(reason, UnknownReason::TimedOut);
        assert_eq!(publication.message, mandatory(body));
    }
    // Timed-out publishes keep their places in flight, and free their bytes.
    let status = channel.status();
    assert_eq!(
        (
            status.in_flight,
            status.bytes_in_flight,
            status.counts.unknown
        ),
        (2, 0, 2)
    );
    assert_eq!(
        given_back(channel.try_publish("e", "k", mandatory("3"))).0,
        NotSent::Unconfirmed { timed_out: 2 }
    );
    // All publishes have their outcomes, so that the call does not wait.
    let error = channel.wait_for_confirms(MINUTE).await.unwrap_err();
    assert_eq!(error.not_acked().unwrap().unknown, 2);
    peer.send_ack(on, 2, true).await;
    settle().await;
    let status = channel.status();
    assert_eq!(
        (status.in_flight, status.counts.late, status.counts.acked),
        (0, 2, 0)
    );
    // The connection still works.
    let third = publish(&channel, "3").await.unwrap();
    peer.expect_publish().await;
    peer.send_ack(on, 3, false).await;
    assert_eq!(third.await, Outcome::Acked);
}

/// With default options, the error names a remedy, and the remedy works.
#[tokio::test(start_paused = true)]
async fn channel_whose_publishes_are_never_confirmed_says_what_to_do() {
    let (mut peer, connection, channel, _) = confirming().await;
    for _ in 0..1024 {
        drop(publish(&channel, "never confirmed").await.unwrap());
        peer.expect_publish().await;
    }
    // All publishes time out before this one has waited for as long.
    settle().await;
    let error = publish(&channel, "one more").await.unwrap_err();
    assert_eq!(error.reason, NotSent::Unconfirmed { timed_out: 1024 });
    let reason = error.reason.to_string();
    assert!(reason.contains("open another channel"), "{reason}");
    let (another, on) = confirm_channel(&mut peer, &connection, Default::default()).await;
    let confirm = another.publish_again(*error.publication).await.unwrap();
    assert_eq!(peer.expect_publish().await.body, "one more");
    peer.send_ack(on, 1, false).await;
    assert_eq!(confirm.await, Outcome::Acked);
}
