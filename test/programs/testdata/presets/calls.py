"""The program of calls.cjs with nats.py."""

import asyncio
import json
import os
import ssl
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import nats
import nats.micro

TIMEOUT = 30

Call = Callable[[Any], Any]  # its result is awaited


async def log_in(job: str, **options: Any) -> Any:
    env = os.environ
    login = json.loads(env["LOGINS"])[job]
    if login["inbox"]:
        options.update(inbox_prefix=login["inbox"])
    tls = ssl.create_default_context(cafile=env["NATS_CA"])
    return await nats.connect(env["NATS_URL"], tls=tls, token=login["token"], connect_timeout=TIMEOUT, **options)


def new_name() -> str:
    return uuid.uuid4().hex


async def then(step: Awaitable[Any], call: Call) -> Any:
    return await call(await step)


async def connection(nc: Any) -> Any:
    return nc


async def jetstream(nc: Any) -> Any:
    return nc.jetstream(timeout=TIMEOUT)


async def subscription(nc: Any) -> Any:
    return await (await jetstream(nc)).pull_subscribe("orders.>", "worker")


async def order(nc: Any) -> Any:
    return await fetch(await subscription(nc))


async def bucket(nc: Any) -> Any:
    return await (await jetstream(nc)).key_value("carts")


async def store(nc: Any) -> Any:
    return await (await jetstream(nc)).object_store("files")


async def fetch(sub: Any) -> Any:
    return (await sub.fetch(1, TIMEOUT))[0]


async def receive(sub: Any) -> None:
    await (await sub.next_msg(TIMEOUT)).ack_sync(TIMEOUT)


async def next_update(watcher: Any) -> Any:
    while (update := await watcher.updates(TIMEOUT)) is None:
        pass
    return update


async def subscribe_bind(js: Any) -> None:
    info = await js.consumer_info("ORDERS", "queued")
    await receive(await js.subscribe_bind("ORDERS", info.config, "queued"))


async def watch_large(js: Any) -> None:
    watcher = await (await js.key_value("large")).watchall()
    while (await next_update(watcher)).key != "last":
        pass
    await watcher.stop()


async def update_meta(objects: Any) -> None:
    info = await objects.put(new_name(), b"text")
    await objects.update_meta(info.name, nats.js.api.ObjectMeta(name=info.name, description="text"))


async def serve(nc: Any) -> None:
    async def echo(request: Any) -> None:
        await request.respond(request.data)

    service = await nats.micro.add_service(nc, name="prices", version="1.0.0")
    await service.add_group(name="prices").add_endpoint(name="own", handler=echo)
    await flush(nc)
    caller = await log_in("call")
    await caller.request("prices.own", b"text", TIMEOUT)
    await caller.request(f"$SRV.STATS.prices.{service.id}", b"", TIMEOUT)
    await caller.close()
    await service.stop()


async def flush(nc: Any) -> None:
    await nc.flush(TIMEOUT)  # its ping can overtake what is still buffered
    await nc.flush(TIMEOUT)


# The calls, by their job and the function that opens their argument.
CALLS: dict[tuple[str, Call], dict[str, Call]] = {
    ("publish", jetstream): {
        "publish": lambda js: js.publish("orders.new", b"text", stream="ORDERS"),
        "publish_async": lambda js: then(js.publish_async("orders.new", b"text"), lambda ack: ack),
        "account_info": lambda js: js.account_info(),
    },
    ("consume", jetstream): {
        "pull_subscribe": lambda js: then(js.pull_subscribe("orders.>", "worker"), fetch),
        "pull_subscribe_bind": lambda js: then(js.pull_subscribe_bind("worker", "ORDERS"), fetch),
        "pull_subscribe(subject)": lambda js: js.pull_subscribe("orders.>"),
        "subscribe(subject)": lambda js: js.subscribe("orders.>"),
        "find_stream_name_by_subject": lambda js: js.find_stream_name_by_subject("orders.new"),
        "stream_info": lambda js: js.stream_info("ORDERS"),
        "streams_info": lambda js: js.streams_info(),
        "consumers_info": lambda js: js.consumers_info("ORDERS"),
        "add_consumer": lambda js: js.add_consumer("ORDERS", durable_name="worker"),
        "get_msg": lambda js: js.get_msg("ORDERS", 1),
        "get_last_msg": lambda js: js.get_last_msg("ORDERS", "orders.new"),
    },
    ("consume", subscription): {
        "sub.fetch": lambda sub: sub.fetch(2, TIMEOUT),
        "sub.consumer_info": lambda sub: sub.consumer_info(),
        "sub.unsubscribe": lambda sub: sub.unsubscribe(),
    },
    ("consume", order): {
        "msg.ack": lambda msg: msg.ack(),
        "msg.ack_sync": lambda msg: msg.ack_sync(TIMEOUT),
        "msg.nak": lambda msg: msg.nak(),
        "msg.in_progress": lambda msg: msg.in_progress(),
        "msg.term": lambda msg: msg.term(),
    },
    ("push", jetstream): {
        "subscribe": lambda js: then(js.subscribe("orders.>", durable="pushed"), receive),
        "subscribe in a queue": lambda js: then(js.subscribe("orders.>", queue="queued"), receive),
        "subscribe_bind": subscribe_bind,
    },
    ("read-bucket", bucket): {
        "kv.get": lambda kv: kv.get("ann"),
        "kv.get of a revision": lambda kv: kv.get("ann", 1),
        "kv.history": lambda kv: kv.history("ann"),
        "kv.keys": lambda kv: kv.keys(),
        "kv.status": lambda kv: kv.status(),
        "kv.watch": lambda kv: then(kv.watch("ann"), next_update),
    },
    ("watch", jetstream): {"kv.watchall": watch_large},
    ("write-bucket", jetstream): {"create_key_value": lambda js: js.create_key_value(bucket="carts")},
    ("write-bucket", bucket): {
        "kv.put": lambda kv: kv.put(new_name(), b"text"),
        "kv.create": lambda kv: kv.create(new_name(), b"text"),
        "kv.update": lambda kv: kv.update(new_name(), b"text", 0),
        "kv.delete": lambda kv: kv.delete(new_name()),
        "kv.purge": lambda kv: kv.purge(new_name()),
        "kv.purge_deletes": lambda kv: kv.purge_deletes(0),
    },
    ("read-objects", store): {
        "store.get": lambda objects: objects.get("note"),
        "store.get_info": lambda objects: objects.get_info("note"),
        "store.list": lambda objects: objects.list(),
        "store.status": lambda objects: objects.status(),
        "store.watch": lambda objects: then(objects.watch(), next_update),
    },
    ("write-objects", jetstream): {"create_object_store": lambda js: js.create_object_store("files")},
    ("write-objects", store): {
        "store.put": lambda objects: then(objects.put(new_name(), b"text"), lambda info: objects.put(info.name, bytes(300_000))),
        "store.delete": lambda objects: then(objects.put(new_name(), b"text"), lambda info: objects.delete(info.name)),
        "store.update_meta": update_meta,
        "store.seal": lambda objects: objects.seal(),
    },
    ("call", connection): {
        "request": lambda nc: nc.request("prices.echo", b"text", TIMEOUT),
        "request in the old style": lambda nc: nc.request("prices.echo", b"text", TIMEOUT, old_style=True),
    },
    ("serve", connection): {"add_service": serve},
}


async def try_call(job: str, open_argument: Call, call: Call) -> str:
    """Returns the error, which may be a refusal that the library has ignored, or ""."""
    errors: list[BaseException] = []

    async def on_error(error: Exception) -> None:
        if "permissions violation" in str(error):
            errors.append(error)
            task.cancel()  # or the call would wait for its timeout

    nc = await log_in(job, error_cb=on_error)
    task = asyncio.create_task(then(open_argument(nc), call))
    try:
        await asyncio.wait_for(task, TIMEOUT)
    except (Exception, asyncio.CancelledError) as error:
        errors.append(error)
    await flush(nc)
    await nc.close()
    return repr(errors) if errors else ""


async def main() -> None:
    results = {}
    for (job, open_argument), calls in CALLS.items():
        for name, call in calls.items():
            results[name] = await try_call(job, open_argument, call)
    print(json.dumps(results))


asyncio.run(main())
