# The JetStream calls of nats.py, for TestStockCalls. It replaces the three dots of the manual's connection.
import inspect
from nats.js import api

stream, to, of = "ROOM_py", f"room.py.{env['ME']}.a", "store.py.*.a"

async def pull():
    return await js.pull_subscribe_bind("pull", stream)

async def first(sub):
    return await (await sub).next_msg(5)

async def fetch(sub):
    return await (await sub).fetch(1)

async def settle(method, then):
    sub = await pull()
    m, = await sub.fetch(1)
    await getattr(m, method)()
    if then:  # one message at a time is delivered, so the next one shows the effect
        n, = await sub.fetch(1)
        assert (n.metadata.sequence.stream == m.metadata.sequence.stream) == (then == "again"), "without effect"
    return True

async def bind_push():
    config = api.ConsumerConfig(durable_name="push", deliver_subject=nc.new_inbox())
    await js.add_consumer(stream, config)
    return await first(js.subscribe_bind(stream, config, "push"))

async def awaited(call):
    return await (await call)

async def listed(call):
    return list(await call)

calls = {
    "account_info": js.account_info,
    "find_stream_name_by_subject": lambda: js.find_stream_name_by_subject(of),
    "stream_info": lambda: js.stream_info(stream),
    "streams_info": js.streams_info,
    "streams_info_iterator": lambda: listed(js.streams_info_iterator()),
    "add_stream": lambda: js.add_stream(name="new"),
    "update_stream": lambda: js.update_stream(name=stream),
    "delete_stream": lambda: js.delete_stream(stream),
    "purge_stream": lambda: js.purge_stream(stream),
    "get_msg": lambda: js.get_msg(stream, 1),
    "get_msg (direct)": lambda: js.get_msg(stream, 1, direct=True),
    "get_last_msg": lambda: js.get_last_msg(stream, of),
    "get_last_msg (direct)": lambda: js.get_last_msg(stream, of, direct=True),
    "get_last_msg (direct, foreign room)": lambda: js.get_last_msg("ROOM_foreign", "store.foreign.*.a", direct=True),
    "delete_msg": lambda: js.delete_msg(stream, 1),
    "publish": lambda: js.publish(to, b"x", stream=stream, headers={"Nats-Msg-Id": "1"}),
    "publish (wrong sequence)": lambda: js.publish(to, b"x", headers={"Nats-Expected-Last-Sequence": "1"}),
    "publish (msg_ttl)": lambda: js.publish(to, b"x", headers={"Nats-TTL": "5"}),
    "publish_async": lambda: awaited(js.publish_async(to, b"x")),
    "add_consumer": lambda: js.add_consumer(stream, durable_name="new"),
    "consumer_info": lambda: js.consumer_info(stream, "pull"),
    "consumers_info": lambda: js.consumers_info(stream),
    "delete_consumer": lambda: js.delete_consumer(stream, "pull"),
    "pause_consumer": lambda: js.pause_consumer(stream, "pull", "2099-01-01T00:00:00Z"),
    "resume_consumer": lambda: js.resume_consumer(stream, "pull"),
    "subscribe": lambda: first(js.subscribe(of)),
    "subscribe (ordered)": lambda: first(js.subscribe(of, ordered_consumer=True)),
    "subscribe (queue)": lambda: first(js.subscribe(of, queue="group")),
    "subscribe_bind": bind_push,
    "pull_subscribe": lambda: fetch(js.pull_subscribe(of, "new")),
    "pull_subscribe_bind": lambda: fetch(pull()),
    "fetch (foreign room)": lambda: fetch(js.pull_subscribe_bind("pull", "ROOM_foreign")),
    "Msg.ack": lambda: settle("ack", "next"),
    "Msg.ack_sync": lambda: settle("ack_sync", "next"),
    "Msg.nak": lambda: settle("nak", "again"),
    "Msg.term": lambda: settle("term", "next"),
    "Msg.in_progress": lambda: settle("in_progress", None),
    "key_value": lambda: js.key_value("b"),
    "create_key_value": lambda: js.create_key_value(bucket="b"),
    "delete_key_value": lambda: js.delete_key_value("b"),
    "object_store": lambda: js.object_store("b"),
    "create_object_store": lambda: js.create_object_store("b"),
    "delete_object_store": lambda: js.delete_object_store("b"),
}
for name, _ in inspect.getmembers(type(js), inspect.iscoroutinefunction):
    assert name in calls or name.startswith("_") or name == "publish_async_completed", f"{name} is not tried"
for name, call in calls.items():
    outcome = "try again"
    # A new consumer's first election can take longer than a call.
    while "try again" in outcome or "temporarily unavailable" in outcome:
        try:
            await js.add_consumer(stream, durable_name="pull", max_ack_pending=1)
            outcome = "works" if await asyncio.wait_for(call(), 15) else "finds nothing"
        except Exception as e:
            outcome = f"{type(e).__name__} {getattr(e, 'description', None) or e}"
    print(name, outcome, sep="\t", flush=True)
    for consumer in await js.consumers_info(stream):
        await js.delete_consumer(stream, consumer.name)
