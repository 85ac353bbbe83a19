"""Records the captures in this folder, each with the methods that tshark finds in it.

usage: sudo python3 record.py PORT

Needs pika, tcpdump, tshark and editcap, and an otherwise idle RabbitMQ on this port of 127.0.0.1 and ::1 that accepts
guest:guest. The captures hold that password.
"""

import json
import subprocess
import sys
import time
from pathlib import Path

import pika

PORT = int(sys.argv[1])
HERE = Path(__file__).parent


def talk(host, body_size):
    connection = pika.BlockingConnection(pika.ConnectionParameters(host, PORT, frame_max=8192))
    channel = connection.channel()
    channel.confirm_delivery()
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_publish("", queue, b"x" * body_size, pika.BasicProperties(content_type="text/plain"))
    method, _, _ = next(channel.consume(queue))
    channel.basic_ack(method.delivery_tag)
    channel.cancel()
    connection.close()


def methods(path):
    """A line for each method: the time of its packet, its sender, its channel, and the numbers of class and method."""
    command = ["tshark", "-r", path, "-d", f"tcp.port=={PORT},amqp", "-Y", "amqp", "-T", "json", "--no-duplicate-keys"]
    for packet in json.loads(subprocess.check_output(command)):
        layers = packet["_source"]["layers"]
        sender = "broker" if layers["tcp"]["tcp.srcport"] == str(PORT) else "client"
        for frame in layers["amqp"] if isinstance(layers["amqp"], list) else [layers["amqp"]]:
            if frame.get("amqp.type") == "1":
                fields = [frame[f"amqp.{name}"] for name in ("channel", "method.class", "method.method")]
                yield " ".join([layers["frame"]["frame.time_epoch"][:-3], sender, *fields]) + "\n"


def record(name, options, host, body_size):
    path = HERE / name
    with path.open("wb") as file:
        command = ["tcpdump", *options, "-U", "-w", "-", f"host {host} and tcp port {PORT}"]
        tcpdump = subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE, text=True)
        try:
            next(line for line in tcpdump.stderr if "listening on" in line)
            talk(host, body_size)
            time.sleep(2)  # tcpdump gets its packets up to a second late.
        finally:
            tcpdump.terminate()
            tcpdump.wait()
    if path.suffix == ".pcapng":
        path.write_bytes(subprocess.check_output(["editcap", "-F", "pcapng", path, "-"]))
    path.with_suffix(".methods").write_text("".join(methods(path)))


if __name__ == "__main__":
    record("lo-ipv4.pcap", ["-i", "lo"], "127.0.0.1", 9000)
    record("any-ipv6.pcap", ["-i", "any", "--nano"], "::1", 10)
    record("any-ipv4.pcapng", ["-i", "any", "-y", "LINUX_SLL"], "127.0.0.1", 10)
