"""A service in another language, with pika: reads an event that we published, and publishes messages for us.

Usage: rabbitmq.py AMQP_URL EXCHANGE. Prints the order that it read.
"""

import json
import sys
from datetime import datetime
from decimal import Decimal

import pika

SUBJECT = "shop.orders.placed"
url, exchange = sys.argv[1:]
channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
channel.confirm_delivery()

method, properties, body = next(channel.consume(f"{exchange}.python.orders", inactivity_timeout=60))
headers = properties.headers
assert (method.routing_key, properties.content_type, properties.delivery_mode) == (SUBJECT, "application/json", 2), properties
assert datetime.fromisoformat(headers.pop("cloudEvents_time")[:19])
for name, value in dict(specversion="1.0", id=properties.message_id, type=SUBJECT, source="shop", partitionkey="1").items():
    assert headers[f"cloudEvents_{name}"] == value, headers
assert headers["tenant"] == "acme 🦀", headers
print("read", json.loads(body)["number"])
channel.basic_ack(method.delivery_tag)


def publish(subject, body, content_type="application/json", **properties):
    properties = pika.BasicProperties(content_type=content_type, **properties)
    channel.basic_publish(exchange, subject, json.dumps(body, separators=(",", ":")), properties, mandatory=True)


def attributes(number, prefix=""):
    values = dict(specversion="1.0", id=f"order-{number}", source="python shop", type=SUBJECT)
    return {prefix + name: value for name, value in values.items()}


def order(number):
    return dict(number=number, customer=0)


# CloudEvents with both prefixes of the binding, and in structured mode. Their attributes identify them, not `message_id`.
at = datetime(2026, 1, 2, 3, 4, 5)
publish(SUBJECT, order(4711), message_id="same", headers=attributes(4711, "cloudEvents_") | {"cloudEvents_time": at})
publish(SUBJECT, order(4711), headers=attributes(4711, "cloudEvents:"))
publish(SUBJECT, order(4712), message_id="same", headers=attributes(4712, "cloudEvents:"))
publish(SUBJECT, attributes(4713) | dict(data=order(4713)), "application/cloudevents+json", message_id="same")

# Plain messages: a copy, the same id on an odd subject, and a message without an id.
typed = dict(at=at, bytes=b"a\xff", count=-7, flag=True, list=[1, "two"], nested=dict(level=3), none=None,
             price=Decimal("-12.5"), text="a\nb")
publish("legacy.orders", 100, message_id="a", headers=typed)
publish("legacy.orders", 100, message_id="a", headers=typed)
publish("legacy.\0 ä", 101, message_id="a")
publish("legacy.orders", 102, message_id="b")
publish("legacy.anonymous", 103)
channel.connection.close()
