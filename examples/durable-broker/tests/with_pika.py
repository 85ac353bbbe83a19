"""The durable broker under pika.

usage: with_pika.py PROGRAM kills COUNT
       with_pika.py PROGRAM restart|refusal|login|damaged|foreign|queue_types|product|indexes|turns
       with_pika.py PROGRAM memory plain|confirms|transactions MESSAGES BYTES
"""

import contextlib
import itertools
import pathlib
import random
import re
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pika
from pika.exceptions import (
    AMQPConnectionError,
    ChannelClosedByBroker,
    ConnectionClosedByBroker,
    UnroutableError,
)

PERSISTENT = pika.BasicProperties(delivery_mode=2)


class Broker:
    """A process that always ends with SIGKILL: after its block, or when a test hangs."""

    def __init__(self, *options, patience=60, stderr=None):
        command = [PROGRAM, FILE, "--listen", "127.0.0.1:0", *options]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True)
        self.deadline = threading.Timer(patience, self.process.kill)
        self.deadline.start()

    def __enter__(self):
        self.url = self.process.stdout.readline().strip()
        return self

    def __exit__(self, *_):
        self.deadline.cancel()
        status = self.process.poll()
        self.process.kill()
        self.process.wait()
        assert status is None, f"the broker has hung, or ended by itself: {status}"

    def channel(self):
        assert self.url, "the broker has not started"
        return pika.BlockingConnection(pika.URLParameters(self.url)).channel()


def count(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def drain(channel, queue):
    """Yields the bodies of all messages in the queue."""
    ready = count(channel, queue)
    for _, _, body in itertools.islice(channel.consume(queue, auto_ack=True), ready):
        yield body
    channel.cancel()


def body_of(number):
    return b"%09d " % number * 100


def kills(times):
    """Three clients publish with confirms. Two move each message to two queues in a transaction."""
    numbers = itertools.count()
    confirmed, committed, delivered = set(), set(), set()

    def publish(channel, working):
        channel.confirm_delivery()
        for number in numbers:
            channel.basic_publish("", "in", body_of(number), PERSISTENT, mandatory=True)
            confirmed.add(number)
            working.set()

    def move(channel, working):
        channel.tx_select()
        channel.basic_qos(prefetch_count=5)
        for delivery, _, body in channel.consume("in"):
            number = int(body[:9])
            assert delivery.redelivered or number not in delivered, f"{number} is not marked"
            delivered.add(number)
            channel.basic_publish("", "left", body, PERSISTENT)
            channel.basic_ack(delivery.delivery_tag)
            channel.basic_publish("", "right", body, PERSISTENT)
            channel.tx_commit()
            committed.add(number)
            working.set()

    def until_killed(work, channel, working):
        try:
            with contextlib.suppress(AMQPConnectionError):
                work(channel, working)
        finally:
            working.set()

    queues = ["in", "left", "right"]
    with Broker() as broker:
        for queue in queues:
            broker.channel().queue_declare(queue, durable=True)
    for turn in range(int(times)):
        # With a slow disk, most kills come just before a sync. With a fast one they come anywhere.
        options = ["--disk-rate", "500000"] if turn % 2 else []
        with ThreadPoolExecutor(5) as threads, Broker(*options) as broker:
            works = [publish, publish, publish, move, move]
            clients = [(work, broker.channel(), threading.Event()) for work in works]
            results = [threads.submit(until_killed, *client) for client in clients]
            for _, _, working in clients:
                working.wait()
            time.sleep(random.uniform(0, 0.1))
        for result in results:
            result.result()

    with Broker() as broker:
        bodies = [list(drain(broker.channel(), queue)) for queue in queues]
    assert all(body == body_of(int(body[:9])) for body in itertools.chain(*bodies)), "damaged"
    waiting, left, right = ([int(body[:9]) for body in queue] for queue in bodies)
    assert left == right, f"torn between the publishes: {set(left) ^ set(right)}"
    assert len(set(waiting + left)) == len(waiting + left), "torn: published, but not acked"
    assert not (lost := confirmed - set(waiting + left)), f"confirmed, but lost: {lost}"
    assert not (lost := committed - set(left)), f"committed, but lost: {lost}"
    assert min(len(confirmed), len(committed)) >= int(times), "the clients did not work"
    print(f"{times} kills, {len(confirmed)} confirms, {len(committed)} commits")


@contextlib.contextmanager
def raises(error):
    with contextlib.suppress(error):
        yield
        raise AssertionError(f"no {error.__name__}")


def restart():
    """Durable topology survives, the rest does not, and a refused commit changes nothing."""
    with Broker() as broker:
        channel = broker.channel()
        channel.exchange_declare("orders", "topic", durable=True)
        channel.exchange_declare("transient", "topic")
        channel.queue_declare("kept", durable=True)
        channel.queue_declare("transient")
        channel.queue_declare("exclusive", durable=True, exclusive=True)
        for queue in ["kept", "transient", "exclusive"]:
            channel.queue_bind(queue, "orders", f"{queue}.#")
            channel.queue_bind(queue, "orders", "all")
        channel.basic_publish("orders", "all", b"first", PERSISTENT)
        channel.tx_select()
        channel.basic_ack(channel.basic_get("kept")[0].delivery_tag)
        channel.basic_publish("", "kept", b"refused")
        channel.basic_publish("missing", "", b"refused")
        with raises(ChannelClosedByBroker):
            channel.tx_commit()
        assert count(broker.channel(), "kept") == 1
    with Broker() as broker:
        channel = broker.channel()
        channel.confirm_delivery()
        channel.basic_publish("orders", "kept.eu", b"second", mandatory=True)
        for key in ["transient", "exclusive"]:
            with raises(UnroutableError):
                channel.basic_publish("orders", key, b"returned", mandatory=True)
        assert list(drain(channel, "kept")) == [b"first", b"second"]
        with raises(ChannelClosedByBroker):
            channel.exchange_declare("transient", passive=True)


def refusal():
    """Nothing that follows a refused publish on its channel takes effect."""
    with Broker() as broker:
        channel = broker.channel()
        other = channel.connection.channel()
        channel.queue_declare("kept")
        channel.basic_publish("", "kept", b"before")
        tag = channel.basic_get("kept")[0].delivery_tag
        # One write, so that all of it arrives before the refusal.
        frames = []
        with mock.patch.object(channel.connection._impl, "_adapter_emit_data", frames.append):
            channel._impl.basic_publish("missing", "", b"refused")
            channel._impl.basic_publish("", "kept", b"behind")
            channel._impl.basic_ack(tag)
            channel._impl.queue_delete("kept")
        channel.connection._impl._adapter_emit_data(b"".join(frames))
        while channel.is_open:
            count(other, "kept")
        assert list(drain(broker.channel(), "kept")) == [b"before"]


def login():
    """A client logs in while the disk is busy for longer than the test lasts."""
    with Broker("--disk-rate", "1") as broker:
        channel = broker.channel()
        channel.queue_declare("slow")
        channel.basic_publish("", "slow", bytes(1000))
        # The answer to this shows that the publish has been passed on.
        channel.connection.channel()
        broker.channel()


def queue_types():
    """The first row is what RabbitMQ's tutorials declare. A refused queue is not created."""
    durable, quorum = {"durable": True}, {"x-queue-type": "quorum"}
    rows = [
        (durable, quorum, 200),
        ({}, {"x-queue-type": "classic"}, 200),
        ({}, quorum, 406),
        ({**durable, "exclusive": True}, quorum, 406),
        ({**durable, "auto_delete": True}, quorum, 406),
        (durable, {"x-queue-type": "stream"}, 540),
        (durable, {"x-queue-type": 1}, 540),
        (durable, {**quorum, "x-delivery-limit": 3}, 540),
    ]

    def declare(queue, **options):
        try:
            broker.channel().queue_declare(queue, **options)
        except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
            return error.reply_code
        return 200

    with Broker() as broker:
        for row, (flags, arguments, code) in enumerate(rows):
            assert declare(f"q{row}", arguments=arguments, **flags) == code, rows[row]
            assert declare(f"q{row}", passive=True) == (200 if code == 200 else 404), rows[row]


def product():
    with Broker() as broker:
        properties = broker.channel().connection._impl.server_properties
    assert properties["product"] == "amqp-durable-broker", properties


def change_file(sql):
    with contextlib.closing(sqlite3.connect(FILE)) as database:
        database.executescript(sql)


def last_words(queue):
    """The error with which the broker ends, at its start or at a get from the queue."""
    broker = Broker(stderr=subprocess.PIPE)
    with contextlib.suppress(AssertionError), broker:
        with contextlib.suppress(AMQPConnectionError, AssertionError):
            broker.channel().basic_get(queue)
        broker.process.wait()
    assert broker.process.returncode == 1
    return broker.process.stderr.read()


def damaged():
    with Broker() as broker:
        channel = broker.channel()
        channel.queue_declare("kept", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "kept", b"cut")
    change_file("UPDATE messages SET stored = substr(stored, 1, length(stored) - 1)")
    assert f"{FILE}: row 1 of the table messages is damaged: " in last_words("kept")


def foreign():
    change_file("CREATE TABLE users (name)")
    before = pathlib.Path(FILE).read_bytes()
    assert f"{FILE}: the file belongs to another program" in last_words("any")
    assert pathlib.Path(FILE).read_bytes() == before


def indexes():
    """No statement of the store reads a whole table, even if the file was made without indexes."""
    with Broker() as broker:
        broker.channel().queue_declare("kept", durable=True)
    change_file("DROP INDEX IF EXISTS bindings_by_queue; DROP INDEX IF EXISTS queues_by_owner")
    with Broker() as broker:
        assert count(broker.channel(), "kept") == 0

    source = "".join(path.read_text() for path in pathlib.Path("src/store").glob("*.rs"))
    statements = re.findall(r'"((?:SELECT|UPDATE|DELETE) [^"]*)"', source)
    assert len(statements) > 10
    scans = []
    with contextlib.closing(sqlite3.connect(FILE)) as database:
        # With this, a plan includes the search for rows that refer to a deleted one.
        database.execute("PRAGMA foreign_keys = ON")
        for sql in statements:
            plan = database.execute(f"EXPLAIN QUERY PLAN {sql}", [1] * sql.count("?"))
            scans += [(sql, step) for *_, step in plan if step.startswith("SCAN")]
    assert not scans, scans


def turns():
    """Consumers take turns, also after the one whose turn it was has left."""
    with Broker() as broker:
        channel = broker.channel()
        channel.queue_declare("shared")
        tags = []

        def receive(_channel, delivery, *_):
            tags.append(delivery.consumer_tag)

        def publish_until(total):
            for _ in range(total - len(tags)):
                channel.basic_publish("", "shared", b"")
            while len(tags) < total:
                channel.connection.process_data_events(None)

        for tag in "abc":
            channel.basic_consume("shared", receive, auto_ack=True, consumer_tag=tag)
        publish_until(4)
        channel.basic_cancel("b")
        publish_until(7)
        assert "".join(tags) == "abcacac", tags

        # So do queues whose consumers share the prefetch of a channel.
        channel = broker.channel()
        channel.basic_qos(prefetch_count=1, global_qos=True)
        deliveries = []
        for queue in "xy":
            channel.queue_declare(queue)
            for _ in range(4):
                channel.basic_publish("", queue, b"")
            channel.basic_consume(queue, lambda _, delivery, *__: deliveries.append(delivery))
        for index in range(4):
            while len(deliveries) <= index:
                channel.connection.process_data_events(None)
            channel.basic_ack(deliveries[index].delivery_tag)
        queues = "".join(delivery.routing_key for delivery in deliveries[:4])
        assert queues == "xyxy", queues


def memory(mode, messages, size):
    """Publishes to a disk of 10 MB/s as fast as pika can, then consumes without a prefetch."""
    messages, body = int(messages), bytes(int(size))
    with Broker("--disk-rate", "10000000", patience=540) as broker:
        channel = broker.channel()
        channel.queue_declare("flood", durable=True)
        if mode == "confirms":
            # The blocking channel would wait for each confirm.
            selected = []
            channel._impl.confirm_delivery(lambda _: None, selected.append)
            while not selected:
                channel.connection.process_data_events()
        elif mode == "transactions":
            channel.tx_select()
        for sent in range(1, messages + 1):
            channel.basic_publish("", "flood", body, PERSISTENT)
            if mode == "transactions" and (sent % 100 == 0 or sent == messages):
                channel.tx_commit()
        assert sum(found == body for found in drain(channel, "flood")) == messages
        status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    peak = int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) / 1024
    print(f"{mode}, {messages} messages of {size} bytes: at most {peak:.1f} MiB")
    assert peak < 64


PROGRAM, scenario, *arguments = sys.argv[1:]
with tempfile.TemporaryDirectory() as directory:
    FILE = f"{directory}/broker.db"
    scenarios = [kills, restart, refusal, login, damaged, foreign, memory]
    scenarios += [queue_types, product, indexes, turns]
    {function.__name__: function for function in scenarios}[scenario](*arguments)
