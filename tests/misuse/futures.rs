//! The auto traits of the public futures. No signature shows them, and a box or a variable that is
//! held across an await can take them away.

#![expect(dead_code, reason = "it only has to compile")]

use std::future::ready;

use amqp_client::client::{
    Batch, FireAndForget, Requester, Server, Transaction, TxDelivery, TxSubscription, Worker,
};
use amqp_client::{
    BareConfirm, Channel, Client, Confirm, ConfirmChannel, Connection, Consumer, Error, Events,
    Message, Publisher, Subscription, TxChannel,
};

fn any<T>() -> T {
    unreachable!("nothing here runs")
}

fn send(_: impl Future + Send) {}

fn send_and_sync(_: impl Future + Send + Sync) {}

fn of_a_connection(connection: &Connection, channel: &ConfirmChannel) {
    send_and_sync(Connection::open("amqp://localhost"));
    send_and_sync(connection.open_channel());
    send_and_sync(connection.update_secret("secret", "reason"));
    send_and_sync(connection.flush());
    send_and_sync(connection.close());
    send_and_sync(connection.close_with(any(), "text"));
    send_and_sync(connection.closed());
    send_and_sync(any::<&mut Events>().next());
    send_and_sync(any::<Channel>().confirm_select());
    send_and_sync(any::<Channel>().confirm_select_with(any()));
    send_and_sync(any::<Channel>().tx_select());
    send_and_sync(channel.closed());
    send_and_sync(channel.flush());
    send_and_sync(channel.close());
    send_and_sync(channel.close_with(any(), "text"));
    send_and_sync(channel.exchange_declare(any()));
    send_and_sync(channel.exchange_delete(any()));
    send_and_sync(channel.queue_declare(any()));
    send_and_sync(channel.queue_purge("queue"));
    send_and_sync(channel.queue_delete(any()));
    send_and_sync(channel.bind(any()));
    send_and_sync(channel.unbind(any()));
    send_and_sync(channel.shared_prefetch(1));
    send_and_sync(channel.consume(any()));
    send_and_sync(channel.get("queue"));
    send_and_sync(channel.get_no_ack("queue"));
    send_and_sync(channel.recover());
    send(channel.publish("", "queue", any()));
    send_and_sync(channel.wait_for_confirms(any()));
    send_and_sync(any::<Confirm>());
    send_and_sync(any::<BareConfirm>());
    send_and_sync(any::<&mut TxChannel>().commit());
    send_and_sync(any::<&mut TxChannel>().rollback());
    send_and_sync(any::<&mut Consumer>().next());
    send_and_sync(any::<&mut Consumer>().cancel());
}

fn of_a_client(client: &Client) {
    send(Client::connect("amqp://localhost"));
    send_and_sync(client.declare(any()));
    send_and_sync(client.delete(any()));
    send_and_sync(client.consume(any()));
    send_and_sync(client.consume_tx(any()));
    send_and_sync(client.get("queue"));
    send(client.replay("from", "to", |_| true));
    send(client.replay_parked("queue"));
    send_and_sync(client.queue_length("queue"));
    send_and_sync(client.flush());
    send_and_sync(client.close());
    send(any::<Worker>().run(|_| ready(Ok::<_, Error>(())), ready(())));
    send(any::<Worker>().run_with_results(|_| ready(Ok::<_, Error>(None)), ready(())));
    send_and_sync(any::<Server>().run(|_| ready(Ok::<Message, Error>(any())), ready(())));
    send(any::<&Requester>().request("queue", any()));
    send(any::<&Publisher>().publish("", "queue", any()));
    send(any::<&Publisher>().publish_again(any()));
    send(any::<&FireAndForget>().publish("", "queue", any()));
    send(any::<Batch>().finish());
    send(any::<&mut Transaction>().publish("", "queue", any()));
    send(any::<&mut Transaction>().commit());
    send_and_sync(any::<&mut Subscription>().next());
    send_and_sync(any::<&mut Subscription>().next_item());
    send_and_sync(any::<&mut TxSubscription>().next());
    send(any::<TxDelivery>().commit(any()));
    send(TxDelivery::commit_all(any::<Vec<_>>()));
}
