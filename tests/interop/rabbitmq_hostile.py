"""Publishes messages that RabbitMQ accepts, and that a strict client cannot read or does not expect. Each body is a number.

Usage: rabbitmq_hostile.py AMQP_URL EXCHANGE SCENE
"""

import sys

import pika

url, exchange, scene = sys.argv[1:]
channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
channel.confirm_delivery()


def publish(number, key="legacy.a", to=exchange, **properties):
    properties.setdefault("message_id", str(number))
    channel.basic_publish(to, key, str(number), pika.BasicProperties(**properties), mandatory=True)


if scene == "unreadable":
    deep = 1
    for _ in range(50):
        deep = {"a": [deep]}
    publish(1, correlation_id=b"\xff\xfe", priority=1, delivery_mode=2, timestamp=1, app_id=b"\x80")
    publish(2, headers={"count": 1, "list": [None, True, 2**40, "a", {b"\xff": 1}], b"\xc3": "a"})
    publish(3, headers={"deep": deep})
    publish(4, headers={"a" * 255: {"b" * 255: [True] * 50_000}})
    publish(5, "legacy..a b\n*")
    publish(6, headers={"ce-partitionkey": "k" * 100_000})
    # Their ids cannot be told apart after a repair.
    publish(-1, message_id=b"\xfe")
    publish(-2, message_id=b"\xff")
    publish(-3, b"legacy.\xff")
    publish(7)
else:
    publish(-1, f"{exchange}.shop.import", to="")
    publish(-2, "other.a", headers={"CC": ["legacy.a"]})
    publish(1, "legacy.a", headers={"CC": ["other.a"]})
