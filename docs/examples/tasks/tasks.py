"""The ten tasks of docs/guides/client-tasks.md, which shows the parts between `task` and `end`."""

import asyncio
import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from millrace_client import Client, Delivery, MillraceError, Reject

PROBE = (os.environ.get("PROBE_HOST", "127.0.0.1"), int(os.environ.get("PROBE_PORT", "8080")))


async def publish(client: Client) -> None:
    """Publishes to a queue and to a topic."""
    # task: Publish a message
    receipt = await client.publish("queue/billing", "5 EUR", key="customer-7")
    print("stored at", receipt.offset)
    # end

    # task: Publish many
    async with client.publisher("topic/orders") as orders:
        for line in ["7 EUR", "9 XYZ"]:
            await orders.send(line, subject="order.eu.created")
    # end

    # task: Handle an error
    try:
        await client.publish("queue/missing", "5 EUR")
    except MillraceError as error:
        print("refused:", error.reason)
    # end


async def receive(client: Client) -> None:
    """Takes what `publish` has sent."""
    # task: Take messages one by one
    async for order in client.consume("queue/billing", limit=3):
        if order.payload.endswith(b"EUR"):
            print("took", order.payload.decode())
            order.accept()
        else:
            order.reject("unknown currency")
    # end

    # task: Read dead letters
    async for letter in client.consume("queue/billing/dead", limit=1):
        print("dead:", letter.death.note if letter.death else "")
        letter.accept()
    # end

    # task: Read a topic
    async for event in client.read("topic/orders", start="earliest", follow=False):
        print("read", event.offset, event.payload.decode())
    # end


async def ask(client: Client) -> None:
    """Plays both the service that asks and the one that answers."""

    # task: Request and reply
    async def look_up(question: Delivery) -> None:
        await question.reply("1.08")

    answering = asyncio.create_task(client.work("queue/rates", look_up))

    rate = await client.request("queue/rates", "EUR", timeout=30)
    print("rate", rate.payload.decode())
    # end
    answering.cancel()
    await asyncio.wait([answering])


async def serve(client: Client) -> None:
    """Runs as the pod of a Deployment."""

    # task: Report readiness
    class Probe(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200 if client.health().connected else 503)
            self.end_headers()

    server = ThreadingHTTPServer(PROBE, Probe)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    # end

    # task: Work until SIGTERM
    async def charge(order: Delivery) -> None:
        if not order.payload:
            raise Reject("empty")
        print("charged", order.payload.decode())

    await client.work("queue/billing", charge, concurrency=20, order_by="key", until=signal.SIGTERM)
    # end


async def main() -> None:
    """Does all tasks with one client."""
    # task: Connect
    client = Client()  # at the end: await client.close(), or async with
    # end
    async with client:
        await publish(client)
        await receive(client)
        await ask(client)
        await serve(client)


asyncio.run(main())
