//! One round of the gateway's only task: from the clients to the broker, and back.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use amqp_client::proto::{Event, Reply};
use amqp_codec::server::{ChannelId, PublishId};
use amqp_codec::{Method, ReplyCode, connection::CloseOk};
use tokio::{net::TcpListener, time};

use crate::socket::{Broker, Upstream};
use crate::{
    Args,
    client::Client,
    temporary::{Temporary, is_deleting},
};

const ALL: ChannelId = ChannelId::CONNECTION;

pub(crate) struct Gateway {
    args: Args,
    listener: TcpListener,
    /// Serves all deadlines and heartbeats.
    tick: time::Interval,
    clients: Vec<Client>,
    temporary: Temporary,
}

impl Gateway {
    pub(crate) fn new(args: Args, listener: TcpListener) -> Self {
        Gateway {
            args,
            listener,
            tick: time::interval(Duration::from_millis(100)),
            clients: Vec::new(),
            temporary: Temporary::default(),
        }
    }

    /// Is ready when the connection to the broker has ended.
    pub(crate) fn poll(&mut self, cx: &mut Context, broker: &mut Broker) -> Poll<()> {
        let now = Instant::now();
        while self.tick.poll_tick(cx).is_ready() {}
        while let Poll::Ready(Ok((stream, _))) = self.listener.poll_accept(cx) {
            self.clients.push(Client::new(&self.args, stream));
        }

        // The first client may take all the room that the broker has.
        fastrand::shuffle(&mut self.clients);
        self.clients.retain_mut(|client| {
            let id = client.connection.id();
            self.temporary.delete_unused(&mut broker.connection, id);
            // A client that had its cancel-ok could declare the queue again before the deletion.
            if !(client.connection.is_open() && is_deleting(&broker.connection, id)) {
                client.connection.take_output(&mut client.output, now);
            }
            client.poll(cx, now, &self.args, &self.temporary);
            let is_needed = forward(client, &mut broker.connection, &mut self.temporary);
            if client.connection.take_wake() {
                cx.waker().wake_by_ref();
            }
            is_needed
        });

        let ended = broker.poll(cx, now);
        while let Some(event) = broker.connection.poll_event() {
            self.forward_back(&mut broker.connection, event);
        }
        ended
    }

    fn forward_back(&mut self, broker: &mut Upstream, mut event: Event<Option<PublishId>>) {
        let id = broker.client_of(&event);
        let Some(client) = (self.clients.iter_mut()).find(|it| Some(it.connection.id()) == id)
        else {
            return self.report(&event);
        };
        if let Event::Reply(request, Ok(Reply::Method(reply))) = &mut event
            && let Some((channel, request)) = broker.forwarded_request(*request)
        {
            if let Err((code, text)) =
                self.temporary
                    .answered(client.connection.id(), request, reply)
            {
                client.connection.fail(channel, code, text);
            }
            if let Method::QueueDeclareOk(ok) = reply {
                ok.queue = client.names.strip(&ok.queue);
            }
        }
        let strip = |message| client.names.strip_from_message(message);
        broker.forward_back(&mut client.connection, event, strip);
    }

    fn report(&mut self, event: &Event<Option<PublishId>>) {
        if let Event::Closed(closed) = event {
            eprintln!("the connection to the broker is {closed}");
        } else if let Event::HandshakeFailed(error) = event {
            eprintln!("no broker: {error:#}");
            for client in &mut self.clients {
                (client.connection).fail(ALL, ReplyCode::CONNECTION_FORCED, "no broker");
            }
        }
    }
}

/// Returns whether the client is still needed.
fn forward(client: &mut Client, broker: &mut Upstream, temporary: &mut Temporary) -> bool {
    let id = client.connection.id();
    let connection = &mut client.connection;
    let has_ended = connection.has_ended() && client.output.is_empty();
    let is_idle = |broker: &Upstream| broker.forwarded_requests(id).next().is_none();
    if (has_ended || connection.awaited(ALL).is_some())
        && client.events.is_empty()
        && is_idle(broker)
    {
        temporary.delete_exclusive(broker, id);
        if is_idle(broker) {
            connection.reply(ALL, CloseOk {});
            return !has_ended;
        }
    }
    broker.forward(connection, &mut client.events, &client.output);
    true
}
