"""A service in another language, with the CloudEvents SDK: reads an event that we published, and publishes events for us.

Usage: foreign.py NATS_URL. Prints the order that it read, and answers with orders 4711 to 4713.
"""

import asyncio
import sys

import nats
from cloudevents.core.bindings import http
from cloudevents.core.v1.event import CloudEvent

SUBJECT = "shop.orders.placed"


def order(number: int) -> CloudEvent:
    attributes = {
        "id": f"order-{number}",  # no UUID: source and id together identify it
        "source": "https://example.com/python shop",
        "type": SUBJECT,
        "datacontenttype": "application/json",
    }
    return CloudEvent(attributes, {"number": number, "customer": None})


async def main(url: str) -> None:
    client = await nats.connect(url)
    js = client.jetstream()
    subscription = await js.pull_subscribe(SUBJECT, durable="foreign")
    (message,) = await subscription.fetch(1, timeout=20)
    # The SDK has no binding for NATS. That for HTTP has the same headers.
    event = http.from_http_event(http.HTTPMessage(message.headers, message.data))
    assert event.get_type() == SUBJECT and event.get_time().tzinfo, message.headers
    source, event_type, _hash, event_id = message.headers["Nats-Msg-Id"].split("/")
    assert (source, event_type, event_id) == (event.get_source(), SUBJECT, event.get_id()), message.headers
    print("read", event.get_data()["number"], flush=True)
    await message.ack()

    # The same event in both modes is one event.
    for written in http.to_binary_event(order(4711)), http.to_structured_event(order(4711)), http.to_structured_event(order(4712)):
        await js.publish(SUBJECT, written.body, headers=written.headers)
    await js.publish(SUBJECT, http.to_structured_event(order(4713)).body)
    await client.close()


asyncio.run(main(sys.argv[1]))
