import json, pathlib, subprocess
import pika, pytest

EXPORT = pathlib.Path(__file__).with_name("definitions.json")  # from rabbitmqctl export_definitions

@pytest.fixture
def broker():
    arguments = ["amqp-broker", "0", "--control", "--definitions", EXPORT]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        def ask(command, **keys):
            print(json.dumps({"command": command, **keys}), file=process.stdin, flush=True)
            answer = json.loads(process.stdout.readline())
            assert "error" not in answer, answer
            return answer["ok"]
        yield process.stdout.readline().strip(), ask

def order(url, body):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("orders", "order.created", body, pika.BasicProperties(delivery_mode=2))

def test_a_lost_confirm_makes_a_duplicate_that_survives_a_restart(broker):
    url, ask = broker
    ask("on_publish", name="orders", fault="cut", often="once")  # takes the message, and never confirms it
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        order(url, "tea")
    ask("restart")
    order(url, "tea")
    assert [message["body"] for message in ask("queue.messages", queue="billing")] == ["tea", "tea"]
