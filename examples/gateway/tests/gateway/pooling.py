"""Opens 200 pika connections through the gateway, 20 at a time. usage: pooling.py PORT

Client N publishes a message that starts with N to the queue `all`, and then ends in one of five ways.
"""

import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pika

PORT = int(sys.argv[1])
AT_ONCE = 20
all_connected = threading.Barrier(AT_ONCE, timeout=60)


def connect(vhost="/", user="guest", password="guest", **options):
    credentials = pika.PlainCredentials(user, password)
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", PORT, vhost, credentials, **options))


def tcp(connection):
    return connection._impl._transport._sock


def client(number):
    # Every other client has smaller frames than the shared connection. pika refuses a frame that is too large.
    connection = connect(frame_max=8192 if number % 2 else 131072)
    channel = connection.channel()
    all_connected.wait()
    channel.confirm_delivery()
    body = f"{number} ".encode() * 5000
    channel.basic_publish("", "all", body, mandatory=True)
    ending = number % 5
    if ending == 0:
        # Vanishes after 3 of 100 bytes of a body.
        frames = [
            pika.frame.Method(1, pika.spec.Basic.Publish(routing_key="all")),
            pika.frame.Header(1, 100, pika.BasicProperties()),
            pika.frame.Body(1, b"cut"),
        ]
        tcp(connection).sendall(b"".join(frame.marshal() for frame in frames))
        tcp(connection).shutdown(socket.SHUT_RDWR)
    elif ending == 1:
        # Vanishes as a consumer.
        channel.basic_consume("empty", print)
        tcp(connection).shutdown(socket.SHUT_RDWR)
    elif ending == 2:
        # The broker closes the channel, and the connection goes on.
        try:
            channel.queue_declare("missing", passive=True)
            raise AssertionError("the queue exists")
        except pika.exceptions.ChannelClosedByBroker as error:
            assert error.reply_code == 404, error
        connection.channel().queue_declare("all", passive=True)
        connection.close()
    elif ending == 3:
        # Gets its own message back, and no other client's.
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, body)
        assert next(channel.consume(queue, auto_ack=True))[2] == body
        connection.close()
    else:
        connection.close()


for wrong, code in [({"user": "a.b"}, "403"), ({"password": "other"}, "403"), ({"vhost": "other"}, "530")]:
    try:
        connect(**wrong)
        raise AssertionError(f"the gateway accepted {wrong}")
    except pika.exceptions.AMQPConnectionError as error:
        assert code in repr(error), repr(error)

with ThreadPoolExecutor(AT_ONCE) as threads:
    list(threads.map(client, range(200)))
