"""The adapter for pika's BlockingConnection, and an example for any blocking client: see docs/writing-an-adapter.md."""

import json
import queue
import sys
import threading
import traceback
from datetime import datetime
from decimal import Decimal
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import AMQPError, NackError, UnroutableError

Json = dict[str, Any]

OFFERS = ["confirm-outcomes", "return-outcomes", "return-events", "cancel-events", "close-events", "blocked-events"]


class Adapter:
    """The objects that an application would hold."""

    def __init__(self) -> None:
        self.connection: pika.BlockingConnection | None = None
        self.channels: dict[str, BlockingChannel] = {}
        self.modes: dict[str, str] = {}
        self.consumer_tags: dict[tuple[str, str], str] = {}
        self.reported_closed: set[str | None] = set()

    def perform(self, call: Json) -> Json:
        """Makes one call, and returns its result. Errors are raised."""
        match call:
            case {"call": "connect"}:
                self.connect(call)
            case {"call": "open", "channel": name, "mode": mode}:
                self.open(name, mode)
            case {"call": "declare", "channel": name}:
                answer = self.channels[name].queue_declare(call["queue"], durable=True)
                return {"result": "ok", "messages": answer.method.message_count}
            case {"call": "publish", "channel": name}:
                return {"result": self.publish(name, call)}
            case {"call": "consume", "channel": name}:
                self.consume(name, call["queue"])
            case {"call": "cancel", "channel": name}:
                self.channels[name].basic_cancel(self.consumer_tags[name, call["queue"]])
            case {"call": "get", "channel": name}:
                method, properties, body = self.channels[name].basic_get(call["queue"])
                return {"result": "ok", "message": describe(method, properties, body) if method else None}
            case {"call": "ack", "channel": name}:
                self.channels[name].basic_ack(call["tag"], multiple=call["multiple"])
            case {"call": "reject", "channel": name}:
                self.channels[name].basic_reject(call["tag"], requeue=call["requeue"])
            case {"call": "commit", "channel": name}:
                self.channels[name].tx_commit()
            case {"call": "rollback", "channel": name}:
                self.channels[name].tx_rollback()
            case {"call": "close_channel", "channel": name}:
                self.channels[name].close()
            case {"call": "close"}:
                self.connection.close()
            case _:
                return {"result": "unsupported"}
        return {"result": "ok"}

    def connect(self, call: Json) -> None:
        credentials = pika.PlainCredentials(call["user"], call["password"])
        address = call["host"], call["port"], call["vhost"]
        parameters = pika.ConnectionParameters(*address, credentials, heartbeat=call.get("heartbeat"))
        self.connection = pika.BlockingConnection(parameters)
        self.connection.add_on_connection_blocked_callback(lambda *_: say(event="blocked"))
        self.connection.add_on_connection_unblocked_callback(lambda *_: say(event="unblocked"))

    def open(self, name: str, mode: str) -> None:
        def on_return(_channel: BlockingChannel, _method: Any, _properties: Any, body: bytes) -> None:
            say(event="return", channel=name, body=body.hex())

        def on_cancel(frame: pika.frame.Method) -> None:
            for (owner, queue_name), tag in self.consumer_tags.items():
                if (owner, tag) == (name, frame.method.consumer_tag):
                    say(event="cancelled", channel=name, queue=queue_name)

        channel = self.channels[name] = self.connection.channel()
        self.modes[name] = mode
        channel.add_on_return_callback(on_return)
        channel.add_on_cancel_callback(on_cancel)
        if mode == "confirm":
            channel.confirm_delivery()
        elif mode == "tx":
            channel.tx_select()

    def publish(self, name: str, call: Json) -> str:
        properties = pika.BasicProperties(message_id=call.get("message_id"), headers=call.get("headers"))
        body = bytes.fromhex(call["body"])
        try:
            # On a channel with confirms, this waits for the outcome.
            self.channels[name].basic_publish(call["exchange"], call["routing_key"], body, properties, call["mandatory"])
        except NackError:
            return "nacked"
        except UnroutableError:
            return "returned"
        return "acked" if self.modes[name] == "confirm" else "ok"

    def consume(self, name: str, queue_name: str) -> None:
        def on_message(_channel: BlockingChannel, method: Any, properties: Any, body: bytes) -> None:
            say(event="delivery", channel=name, queue=queue_name, message=describe(method, properties, body))

        self.consumer_tags[name, queue_name] = self.channels[name].basic_consume(queue_name, on_message)

    def keep_running(self) -> None:
        """Lets pika read its socket, send heartbeats and run the callbacks."""
        if self.connection is None:
            return
        try:
            if self.connection.is_open:
                self.connection.process_data_events()
        except Exception as error:
            print(repr(error), file=sys.stderr)
            if not is_from_pika(error):
                say(event="mistake", text=traceback.format_exc())
        # The exception does not say which channel has ended. The flags do.
        for name, subject in [*self.channels.items(), (None, self.connection)]:
            if subject.is_closed and name not in self.reported_closed:
                self.reported_closed.add(name)
                say(event="closed", **({"channel": name} if name else {}))


def describe(method: Any, properties: pika.BasicProperties, body: bytes) -> Json:
    return {
        "tag": method.delivery_tag,
        "redelivered": method.redelivered,
        "routing_key": to_json(method.routing_key),
        "message_id": to_json(properties.message_id),
        "headers": to_json(properties.headers),
        "body": body.hex(),
    }


def to_json(value: Any) -> Any:
    match value:
        case bytes():
            return {"bytes": value.hex()}
        case Decimal():
            return float(value)
        case datetime():
            return int(value.timestamp())
        case list():
            return [to_json(item) for item in value]
        case dict():
            # A name that is not UTF-8 comes as bytes, which JSON does not allow here.
            return {str(name): to_json(item) for name, item in value.items()}
    return value


def is_from_pika(error: Exception) -> bool:
    """Tells an error of the client from a mistake of this adapter, by where it was raised."""
    origin = traceback.extract_tb(error.__traceback__)[-1].filename
    return isinstance(error, AMQPError) or origin.startswith(pika.__path__[0])


def failure(error: Exception) -> Json:
    if not is_from_pika(error):
        return {"result": "mistake", "text": traceback.format_exc()}
    code = {"code": error.reply_code} if hasattr(error, "reply_code") else {}
    return {"result": "error", "text": repr(error), **code}


def say(**fields: Any) -> None:
    print(json.dumps(fields), flush=True)


def read_lines(lines: queue.Queue[str | None]) -> None:
    for line in sys.stdin.buffer:
        lines.put(line.decode())
    lines.put(None)


def main() -> None:
    # pika needs this thread between the calls, so another one waits for them.
    lines: queue.Queue[str | None] = queue.Queue()
    threading.Thread(target=read_lines, args=[lines], daemon=True).start()
    adapter = Adapter()
    say(event="ready", client=f"pika {pika.__version__}", offers=OFFERS)
    while True:
        adapter.keep_running()
        try:
            line = lines.get(timeout=0.005)
        except queue.Empty:
            continue
        if line is None:
            return
        call = json.loads(line)
        try:
            say(id=call["id"], **adapter.perform(call))
        except Exception as error:
            say(id=call["id"], **failure(error))


if __name__ == "__main__":
    main()
