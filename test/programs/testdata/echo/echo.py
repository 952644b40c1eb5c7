"""The program of ../../echo with nats.py."""

import asyncio
import asyncio.constants
import os
import ssl
import sys
from typing import Any

import nats
from nats.aio.msg import Msg


def options_from_environment() -> dict[str, Any]:
    env = os.environ
    options: dict[str, Any] = {
        "servers": env["NATS_URL"].split(","),
        "max_reconnect_attempts": -1,
    }
    if "NATS_CA" in env:
        options.update(tls=ssl.create_default_context(cafile=env["NATS_CA"]))
    if "NATS_PASSWORD" in env:
        options.update(user="app", password=env["NATS_PASSWORD"])
    if "NATS_NKEY" in env:
        options.update(nkeys_seed=env["NATS_NKEY"])
    if "NATS_CREDS" in env:
        options.update(user_credentials=env["NATS_CREDS"])
    if "NATS_PERSIST" in env:
        options.update(ping_interval=5)
        # Before it reconnects, nats.py waits for the dead server to confirm the end of TLS.
        vars(asyncio.constants).update(SSL_SHUTDOWN_TIMEOUT=2)
    return options


async def on_request(request: Msg) -> None:
    await request.respond(request.data)


async def on_reconnect() -> None:
    print("reconnected", flush=True)


async def on_error(error: Exception) -> None:
    print(f"error: {error!r}", flush=True)


async def respond(subject: str) -> None:
    closed = asyncio.Event()

    async def on_close() -> None:
        closed.set()

    nc = await nats.connect(
        reconnected_cb=on_reconnect, error_cb=on_error, closed_cb=on_close, **options_from_environment()
    )
    await nc.subscribe(subject, cb=on_request)
    await closed.wait()
    sys.exit(f"closed: {nc.last_error!r}")


asyncio.run(respond(sys.argv[1]))
