"""usage: tenants.py GATEWAY_PORT BROKER_PORT VHOST CLASS"""

import sys
import threading
import time
import unittest
import uuid

import pika
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, NackError, UnroutableError

GATEWAY, BROKER, VHOST = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
REPLY_TO = "amq.rabbitmq.reply-to"
MIB = 1 << 20


def parameters(user, port=GATEWAY, vhost="/"):
    return pika.ConnectionParameters("127.0.0.1", port, vhost, pika.PlainCredentials(user, "guest"))


def tenant(user="acme"):
    return pika.BlockingConnection(parameters(user)).channel()


def declare(channel, durable=True, **options):
    return channel.queue_declare(uuid.uuid4().hex, durable=durable, **options).method.queue


def on_broker(queue, user="acme"):
    """The number of ready messages, or None if the broker has no such queue."""
    with pika.BlockingConnection(parameters("guest", BROKER, VHOST)) as connection:
        try:
            return connection.channel().queue_declare(f"{user}.{queue}", passive=True).method.message_count
        except ChannelClosedByBroker:
            return None


def until(condition, channel=None):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        (channel.connection if channel else time).sleep(0.02)


def collect(channel, queue, **options):
    deliveries = []
    channel.basic_consume(queue, lambda _, method, __, body: deliveries.append((method, body)), **options)
    return deliveries


def neighbour_with_an_unacked_message():
    channel = tenant("beta")
    queue = declare(channel, arguments={"x-queue-type": "quorum"})
    channel.basic_publish("", queue, b"unacked")
    deliveries = collect(channel, queue)
    until(lambda: deliveries, channel)
    return channel, queue, deliveries


def returns_of(channel):
    bodies = []
    channel.add_on_return_callback(lambda *returned: bodies.append(returned[3]))
    return bodies


class Forwarding(unittest.TestCase):
    def setUp(self):
        self.channel = tenant()
        self.queue = declare(self.channel)

    def test_each_tenant_has_its_own_names(self):
        tenant("beta").queue_declare(self.queue, durable=True)
        self.channel.confirm_delivery()
        self.channel.basic_publish("", self.queue, b"a")
        self.assertEqual((on_broker(self.queue), on_broker(self.queue, "beta")), (1, 0))
        method, _, body = self.channel.basic_get(self.queue)
        self.assertEqual((method.routing_key, method.delivery_tag, body), (self.queue, 1, b"a"))

    def test_dead_letters_stay_with_their_tenant(self):
        self.channel.exchange_declare("dead", "direct")
        for target in [{"x-dead-letter-exchange": "dead"}, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.queue}]:
            source = declare(self.channel, arguments={"x-message-ttl": 0, **target})
            self.channel.queue_bind(self.queue, "dead", source)
            self.channel.basic_publish("", source, b"a")
        until(lambda: on_broker(self.queue) == 2)
        exchanges = {self.channel.basic_get(self.queue)[0].exchange for _ in range(2)}
        self.assertEqual(exchanges, {"dead", ""})

    def test_a_shared_exchange_routes_within_each_tenant(self):
        self.channel.queue_bind(self.queue, "amq.topic", "#")
        for channel in [tenant("beta"), self.channel]:
            channel.confirm_delivery()
            channel.basic_publish("amq.topic", "", b"a")
            channel.basic_publish("amq.topic", "a.b", b"a")
        self.assertEqual(on_broker(self.queue), 2)
        copied = pika.BasicProperties(headers={"CC": ["beta.orders"]})
        self.assertRaisesRegex(ChannelClosedByBroker, "406", self.channel.basic_publish, "", "a", b"a", copied)

    def test_an_auto_delete_queue_is_gone_before_the_cancel_ok(self):
        self.channel.confirm_delivery()
        for _ in range(50):
            queue = declare(self.channel, auto_delete=True)
            self.channel.basic_cancel(self.channel.basic_consume(queue, print))
            self.channel.queue_declare(queue, durable=True, auto_delete=True)
            self.channel.basic_publish("", queue, b"a", mandatory=True)
            self.assertEqual(on_broker(queue), 1)

    def test_an_oversized_message_is_nacked(self):
        self.channel.confirm_delivery()
        for size in [MIB + 1, 17 * MIB]:
            self.assertRaises(NackError, self.channel.basic_publish, "", self.queue, b"x" * size)
        self.channel.basic_publish("", self.queue, b"x" * MIB)
        self.assertEqual(on_broker(self.queue), 1)

    def test_an_oversized_message_closes_a_channel_without_confirms(self):
        self.channel.basic_publish("", self.queue, b"x" * (MIB + 1))
        self.assertRaisesRegex(ChannelClosedByBroker, "406", declare, self.channel)

    def test_mandatory_messages_stay_as_they_are(self):
        self.channel.confirm_delivery()
        with self.assertRaises(UnroutableError) as caught:
            self.channel.basic_publish("", "nowhere", b"x", mandatory=True)
        returned = caught.exception.messages[0]
        self.assertEqual((returned.method.routing_key, returned.properties.headers), ("nowhere", None))
        self.channel.basic_publish("", self.queue, b"x", mandatory=True)
        self.assertIsNone(self.channel.basic_get(self.queue)[1].headers)

    def test_returns_come_without_confirms(self):
        returned = returns_of(self.channel)
        for body in [b"0", b"1", b"2"]:
            self.channel.basic_publish("", "nowhere", body, mandatory=True)
        until(lambda: len(returned) == 3, self.channel)
        self.assertEqual(returned, [b"0", b"1", b"2"])

    def test_a_transaction_has_its_acks_publishes_and_returns(self):
        channel, output, returned = self.channel, declare(self.channel), returns_of(self.channel)
        channel.basic_publish("", self.queue, b"in")
        channel.tx_select()
        channel.basic_publish("", output, b"rolled back")
        channel.tx_rollback()
        channel.basic_ack(channel.basic_get(self.queue)[0].delivery_tag)
        channel.basic_publish("", output, b"out")
        channel.basic_publish("", "nowhere", b"returned", mandatory=True)
        channel.tx_commit()
        until(lambda: returned == [b"returned"], channel)
        channel.close()
        self.assertEqual((on_broker(self.queue), on_broker(output)), (0, 1))

    def test_acks_with_multiple_settle_all_before_them(self):
        for number in range(5000):
            self.channel.basic_publish("", self.queue, b"%d" % number)
        self.channel.basic_qos(prefetch_count=50)
        for number, (method, _, body) in zip(range(5000), self.channel.consume(self.queue)):
            self.assertEqual(int(body), number)
            if method.delivery_tag % 25 == 0:
                self.channel.basic_ack(method.delivery_tag, multiple=True)
        self.channel.connection.close()
        self.assertEqual(on_broker(self.queue), 0)

    def test_a_consumer_without_acks_is_no_part_of_a_transaction(self):
        for _ in range(1000):
            self.channel.basic_publish("", self.queue, b"x")
        deliveries = collect(self.channel, self.queue, auto_ack=True)
        self.channel.tx_select()
        until(lambda: len(deliveries) == 1000, self.channel)
        self.channel.connection.close()
        self.assertEqual(on_broker(self.queue), 0)

    def test_confirms_with_multiple_leave_out_the_nacked(self):
        unconfirmed, nacked, multiples = set(range(1, 3001)), set(), []

        def confirmed(frame):
            method = frame.method
            tags = {tag for tag in unconfirmed if tag <= method.delivery_tag} if method.multiple else {method.delivery_tag}
            multiples.append(method.multiple)
            unconfirmed.difference_update(tags)
            nacked.update(tags if isinstance(method, pika.spec.Basic.Nack) else [])
            if not unconfirmed:
                connection.ioloop.stop()

        def publish(channel):
            for number in range(1, 3001):
                channel.basic_publish("", self.queue, b"x" * (9 if number % 500 else MIB + 1))

        def opened(channel):
            channel.confirm_delivery(confirmed, lambda _: publish(channel))

        connection = pika.SelectConnection(parameters("acme"), lambda it: it.channel(on_open_callback=opened))
        connection.ioloop.start()
        self.assertEqual((nacked, any(multiples)), (set(range(500, 3001, 500)), True))
        self.assertEqual(on_broker(self.queue), 2994)

    def test_the_refusal_of_a_publish_reaches_the_client(self):
        self.channel.basic_publish("missing", "", b"x")
        self.assertRaisesRegex(ChannelClosedByBroker, "404", declare, self.channel)
        confirming = tenant()
        confirming.confirm_delivery()
        self.assertRaisesRegex(ChannelClosedByBroker, "404", confirming.basic_publish, "missing", "", b"x")

    def test_a_direct_reply_finds_its_way(self):
        replies = collect(self.channel, REPLY_TO, auto_ack=True)
        self.channel.basic_publish("", self.queue, b"question", pika.BasicProperties(reply_to=REPLY_TO))
        server = tenant()
        server.basic_publish("", next(server.consume(self.queue))[1].reply_to, b"answer")
        until(lambda: replies, self.channel)
        self.assertEqual(replies[0][1], b"answer")


class QuorumByDefault(unittest.TestCase):
    def test_temporary_queues_are_classic_ones(self):
        channel = tenant()
        channel.queue_declare("", exclusive=True)
        queue = declare(channel, auto_delete=True)
        channel.basic_cancel(channel.basic_consume(queue, print))
        self.assertIsNone(on_broker(queue))

    def test_temporary_queues_of_other_types_are_refused(self):
        for kind in ["quorum", "stream"]:
            for flags in [{"auto_delete": True}, {"exclusive": True}]:
                self.assertRaisesRegex(ChannelClosedByBroker, "406", declare, tenant(), arguments={"x-queue-type": kind}, **flags)
        declare(tenant(), auto_delete=True, arguments={"x-queue-type": "classic"})


class TransientQueues(unittest.TestCase):
    def test_new_names_and_deletions_cost_the_others_one_delivery_at_most(self):
        channel, queue, deliveries = neighbour_with_an_unacked_message()
        for _ in range(25):
            name = uuid.uuid4().hex
            self.assertRaisesRegex(AMQPConnectionError, "541", tenant().queue_declare, name, auto_delete=True)
            tenant().queue_delete(name)

        channel.basic_publish("", queue, b"last")
        until(lambda: deliveries[-1][1] == b"last", channel)
        self.assertLessEqual(len(deliveries), 3)
        declare(channel, durable=False, exclusive=True)
        channel.queue_declare(queue, passive=True)
        channel.queue_declare(REPLY_TO)


class Neighbours(unittest.TestCase):
    def get_from_a_stream(self, channel=None):
        """RabbitMQ closes the connection for this."""
        channel = channel or tenant()
        stream = declare(channel, arguments={"x-queue-type": "stream"})
        self.assertRaisesRegex(AMQPConnectionError, "540", channel.basic_get, stream)

    def test_an_idle_channel_goes_on(self):
        neighbour = tenant("beta")
        self.assertRaises(pika.exceptions.AMQPError, tenant().exchange_declare, "x", "no-such-type")
        self.assertRaises(pika.exceptions.AMQPError, declare, tenant(), durable=False)
        self.get_from_a_stream()
        self.assertEqual(on_broker(declare(neighbour), "beta"), 0)

    def test_each_kind_of_queue_keeps_its_messages_and_its_consumer(self):
        channel = tenant("beta")
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=1)
        queues = [declare(channel), declare(channel, durable=False, exclusive=True), declare(channel, auto_delete=True)]
        consumers = [collect(channel, queue) for queue in queues]
        for queue in queues:
            channel.basic_publish("", queue, b"unacked")
            channel.basic_publish("", queue, b"ready")
        until(lambda: all(consumers), channel)

        self.get_from_a_stream()
        for deliveries in consumers:
            until(lambda: len(deliveries) == 2, channel)
            channel.basic_ack(deliveries[0][0].delivery_tag)
            channel.basic_ack(deliveries[1][0].delivery_tag)
            until(lambda: len(deliveries) == 3, channel)
            seen = [(body, method.redelivered) for method, body in deliveries]
            self.assertEqual(seen, [(b"unacked", False), (b"unacked", True), (b"ready", False)])
        # The channel still has confirms, or this would wait for ever.
        channel.basic_publish("", queues[0], b"later")
        channel.connection.close()
        self.assertEqual([on_broker(queue, "beta") for queue in queues], [2, None, None])

    def test_the_culprit_does_not_take_a_shared_auto_delete_queue_with_it(self):
        for _ in range(5):
            culprit, other = tenant(), tenant()
            queue = declare(other, auto_delete=True)
            for channel in [culprit, other]:
                channel.basic_consume(queue, print)
            self.get_from_a_stream(culprit)
            declare(other)
            self.assertEqual(on_broker(queue), 0)

    def test_a_repeated_mistake_costs_the_others_one_delivery(self):
        channel, _, deliveries = neighbour_with_an_unacked_message()
        stream = declare(tenant(), arguments={"x-queue-type": "stream"})
        for _ in range(25):
            self.assertRaisesRegex(AMQPConnectionError, "540", tenant().basic_get, stream)
        until(lambda: len(deliveries) > 1, channel)
        self.assertEqual(len(deliveries), 2)

        culprit = tenant()
        culprit.queue_delete(stream)
        culprit.queue_declare(stream, durable=True)
        self.assertIsNone(culprit.basic_get(stream)[0])

    def test_the_same_method_of_another_client_is_not_blamed(self):
        queue, done, errors = declare(tenant("beta")), threading.Event(), []

        def poll(channel):
            try:
                while not done.is_set():
                    channel.basic_get(queue)
            except pika.exceptions.AMQPError as error:
                errors.append(error)

        threads = [threading.Thread(target=poll, args=[tenant("beta")]) for _ in range(4)]
        for thread in threads:
            thread.start()
        try:
            for _ in range(5):
                self.get_from_a_stream()
        finally:
            done.set()
        for thread in threads:
            thread.join()
        self.assertEqual(errors, [])

    def test_a_client_that_may_have_lost_something_is_told(self):
        transactional, reader = tenant("beta"), tenant("beta")
        transactional.tx_select()
        reader.basic_qos(prefetch_count=1)
        collect(reader, declare(reader, arguments={"x-queue-type": "stream"}))
        requester, unconfirmed = tenant("beta"), tenant("beta")
        collect(requester, REPLY_TO, auto_ack=True)
        queue = declare(unconfirmed)
        unconfirmed.basic_publish("", queue, b"x")
        until(lambda: on_broker(queue, "beta") == 1)

        self.get_from_a_stream()
        for channel in [transactional, reader, requester, unconfirmed]:
            self.assertRaisesRegex(AMQPConnectionError, "320", declare, channel)


unittest.main(argv=[sys.argv[0], sys.argv[4]])
