//! Gets whose messages take time to fetch.

use amqp_codec::server::{ChannelId, Config, Event, Redelivered};
use amqp_codec::{ReplyCode, basic, channel};

use crate::session::{Session, late, message, name};

/// The client has sent a get on each of 20 channels.
fn getting(config: Config) -> Session {
    let mut session = Session::open_with(config);
    for number in 2..22 {
        session.send(number, channel::Open::default());
        session.send(
            number,
            basic::Get {
                queue: name("q"),
                ..Default::default()
            },
        );
    }
    session
}

fn gets(session: &mut Session) -> Vec<ChannelId> {
    let channel = |event| match event {
        Event::Request { channel, .. } => Some(channel),
        _ => None,
    };
    session.events().into_iter().filter_map(channel).collect()
}

#[test]
fn few_gets_wait_for_the_broker_and_none_starts_while_the_output_is_full() {
    assert_eq!(gets(&mut getting(Config::default())).len(), 20);

    let mut session = getting(late().output_max(1000));
    let first = gets(&mut session);
    assert_eq!(first.len(), 4);
    assert!(!session.connection.wants_input());
    session
        .connection
        .reply(first[0], basic::GetEmpty::default());
    assert_eq!(gets(&mut session).len(), 1);
    session.connection.fail(first[1], ReplyCode::NOT_FOUND, "");
    assert_eq!(gets(&mut session).len(), 1);

    let large = message(&"x".repeat(20_000));
    let _ = session
        .connection
        .reply_get(first[2], &large, Redelivered(false), 0, 1);
    session.quiet();
    session.output();
    assert_eq!(gets(&mut session).len(), 1);
}
