//! Commands that a broker gives to the wrong connection.

use amqp_codec::server::{
    ChannelId, Connection, ConsumerId, Delivered, Event, PublishId, Redelivered, Reservation,
};
use amqp_codec::{ReplyCode, basic, channel, confirm, tx};

use crate::session::{Session, consume, message, shown};

/// One of each thing that a command can name.
struct Ids {
    consumer: ConsumerId,
    room: Reservation,
    publish: PublishId,
    get: ChannelId,
    commit: ChannelId,
    unaccepted: ConsumerId,
}

fn busy(id: u64) -> (Session, Ids) {
    let mut session = Session::open_with_id(id);
    for number in [2, 3] {
        session.call(number, channel::Open::default(), channel::OpenOk::default());
    }
    session.call(1, confirm::Select::default(), confirm::SelectOk {});
    session.call(2, tx::Select {}, tx::SelectOk {});
    let consumer = session.consumer(1, consume("c"));
    session.publish(1, "q", "m");
    let publish = session.published().id;
    let get = basic::Get {
        queue: amqp_codec::short!("q"),
        ..Default::default()
    };
    session.send(1, get);
    session.send(2, tx::Commit {});
    session.send(3, consume("d"));
    let ids = Ids {
        consumer,
        room: session.connection.try_reserve(consumer, 1).expect("room"),
        publish,
        get: session.requested().0,
        commit: session.requested().0,
        unaccepted: match session.event() {
            Event::Consume { consumer, .. } => consumer,
            other => panic!("{other:?}"),
        },
    };
    session.quiet();
    (session, ids)
}

const CODE: ReplyCode = ReplyCode::NOT_FOUND;
const NEW: Redelivered = Redelivered(false);

const COMMANDS: &[fn(&mut Connection<u32>, Ids)] = &[
    |server, ids| server.reply(ids.get, basic::GetEmpty::default()),
    |server, ids| _ = server.reply_get(ids.get, &message("m"), NEW, 0, 7),
    |server, ids| _ = server.take_commit(ids.commit),
    |server, ids| server.fail(ids.get, CODE, ""),
    |server, ids| server.fail_without_method(ids.get, CODE, ""),
    |server, ids| server.stop_flow(ids.get),
    |server, ids| server.accept_consumer(ids.unaccepted),
    |server, ids| server.cancel(ids.consumer),
    |server, ids| _ = server.deliver(ids.consumer, &message("m"), NEW, 7),
    |server, ids| _ = server.try_reserve(ids.consumer, 1),
    |server, ids| _ = server.deliver_reserved(ids.room, &message("m"), NEW, 7),
    |server, ids| server.cancel_reservation(ids.room),
    |server, ids| server.confirm(ids.publish),
    |server, ids| server.reject(ids.publish),
    |server, ids| server.return_message(ids.publish, CODE, &message("m")),
    |server, ids| server.fail_publish(ids.publish, CODE, ""),
];

#[test]
fn a_command_acts_only_on_a_connection_with_the_same_id() {
    for (row, command) in COMMANDS.iter().enumerate() {
        for (id, acts) in [(1, true), (2, false), (1 + (1 << 47), false)] {
            let (mut session, _) = busy(1);
            let before = shown(&session.connection);
            command(&mut session.connection, busy(id).1);
            session.events();
            let has_acted = shown(&session.connection) != before || !session.sent().is_empty();
            assert_eq!(has_acted, acts, "command {row}, id {id}");
        }
    }
}

#[test]
fn the_broker_can_tell_a_foreign_consumer_from_an_ended_one() {
    let (mut session, own) = busy(u64::MAX);
    let foreign = busy(2).1.consumer;
    let server = &mut session.connection;
    assert_eq!(
        server.deliver(foreign, &message("m"), NEW, 7),
        Delivered::Gone(7)
    );
    assert!(!server.owns(foreign.channel()));

    server.fail(own.consumer.channel(), CODE, "");
    assert!(server.owns(own.consumer.channel()));
    assert!(server.owns(ChannelId::CONNECTION));
}
