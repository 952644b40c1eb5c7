// The JetStream calls of nats.js, for TestStockCalls. It replaces the three dots of the manual's connection.
/* global js, nc, env */
const jsm = await js.jetstreamManager();
const stream = "ROOM_js", to = `room.js.${env.ME}.a`, of = "store.js.*.a";
const handle = await js.streams.get(stream);

/** @param {Promise<AsyncIterable<unknown> & {stop: () => void}>} messages */
async function first(messages) {
  const iterator = await messages;
  for await (const m of iterator) {
    iterator.stop();
    return m;
  }
  return null;
}

const pull = () => js.consumers.get(stream, "pull");
const addPush = () =>
  jsm.consumers.add(stream, { durable_name: "push", ack_policy: "explicit", deliver_subject: `${env.UNIBUS_INBOX_PREFIX}.push` });

/**
 * One message at a time is delivered, so the next one shows the effect of an acknowledgement.
 * @param {string} method
 * @param {"again" | "next"} [then]
 */
async function settle(method, then) {
  const consumer = await pull(), m = await consumer.next();
  await m[method]();
  if (then && ((await consumer.next()).seq === m.seq) !== (then === "again")) throw new Error("without effect");
  return true;
}

/** @type {Record<string, () => Promise<unknown>>} */
const calls = {
  "jetstreamManager": () => js.jetstreamManager(true),
  "getAccountInfo": () => jsm.getAccountInfo(),
  "advisories": async () => {
    const received = first(Promise.resolve(jsm.advisories()));
    await nc.flush();
    await jsm.consumers.delete(stream, "pull");
    return received;
  },
  "publish": () => js.publish(to, "x", { msgID: "1", expect: { streamName: stream } }),
  "publish (wrong sequence)": () => js.publish(to, "x", { expect: { lastSequence: 1 } }),
  "publish (ttl)": () => js.publish(to, "x", { ttl: "5s" }),
  "startBatch": () => js.startBatch(to, "x"),
  "streams.add": () => jsm.streams.add({ name: "new" }),
  "streams.update": () => jsm.streams.update(stream, { max_msgs: 1 }),
  "streams.delete": () => jsm.streams.delete(stream),
  "streams.purge": () => jsm.streams.purge(stream),
  "streams.info": () => jsm.streams.info(stream),
  "streams.get": () => jsm.streams.get(stream),
  "streams.list": () => jsm.streams.list().next(),
  "streams.names": () => jsm.streams.names().next(),
  "streams.find": () => jsm.streams.find(of),
  "streams.getMessage": () => jsm.streams.getMessage(stream, { last_by_subj: of }),
  "streams.deleteMessage": () => jsm.streams.deleteMessage(stream, 1),
  "Stream.info": () => handle.info(),
  "Stream.best": () => handle.best(),
  "Stream.alternates": () => handle.alternates(),
  "Stream.getMessage": () => handle.getMessage({ seq: 1 }),
  "Stream.deleteMessage": () => handle.deleteMessage(1),
  "Stream.getConsumer": () => handle.getConsumer("pull"),
  "Stream.getPushConsumer": () => addPush().then(() => handle.getPushConsumer("push")),
  "Stream.resetConsumer": () => handle.resetConsumer("pull"),
  "direct.getMessage": () => jsm.direct.getMessage(stream, { last_by_subj: of }),
  "direct.getMessage (foreign room)": () => jsm.direct.getMessage("ROOM_foreign", { seq: 1 }),
  "direct.getBatch": () => first(jsm.direct.getBatch(stream, { seq: 1, batch: 2 })),
  "direct.getLastMessagesFor": () => first(jsm.direct.getLastMessagesFor(stream, { multi_last: [of] })),
  "consumers.add": () => jsm.consumers.add(stream, { durable_name: "new", ack_policy: "explicit" }),
  "consumers.addOrUpdate": () => jsm.consumers.addOrUpdate(stream, { durable_name: "new", ack_policy: "explicit" }),
  "consumers.update": () => jsm.consumers.update(stream, "pull", { description: "changed" }),
  "consumers.info": () => jsm.consumers.info(stream, "pull"),
  "consumers.list": () => jsm.consumers.list(stream).next(),
  "consumers.delete": () => jsm.consumers.delete(stream, "pull"),
  "consumers.pause": () => jsm.consumers.pause(stream, "pull", new Date("2099-01-01")),
  "consumers.resume": () => jsm.consumers.resume(stream, "pull"),
  "consumers.unpin": () => jsm.consumers.unpin(stream, "pull", "group"),
  "consumers.reset": () => jsm.consumers.reset(stream, "pull"),
  "consumers.get": pull,
  "consumers.get (ordered)": async () => first((await js.consumers.get(stream, { filter_subjects: [of] })).consume()),
  "consumers.getPushConsumer": async () => first((await addPush().then(() => js.consumers.getPushConsumer(stream, "push"))).consume()),
  "consumers.getPushConsumer (ordered)": async () => first((await js.consumers.getPushConsumer(stream, { name_prefix: "o" })).consume()),
  "consumers.getBoundPushConsumer": async () => first((await js.consumers.getBoundPushConsumer((await addPush()).config)).consume()),
  "Consumer.next": async () => (await pull()).next(),
  "Consumer.fetch": async () => first((await pull()).fetch()),
  "Consumer.consume": async () => first((await pull()).consume()),
  "Consumer.info": async () => (await pull()).info(),
  "Consumer.delete": async () => (await pull()).delete(),
  "JsMsg.ack": () => settle("ack", "next"),
  "JsMsg.ackAck": () => settle("ackAck", "next"),
  "JsMsg.nak": () => settle("nak", "again"),
  "JsMsg.term": () => settle("term", "next"),
  "JsMsg.working": () => settle("working"),
  "JsMsg.next": async () => {
    const inbox = `${env.UNIBUS_INBOX_PREFIX}.next`, next = nc.subscribe(inbox, { max: 1 });
    (await (await pull()).next()).next(inbox, { batch: 1 });
    for await (const m of next) return m.data.length > 0;
    return null;
  },
};
const internal = /^(constructor|_.*|min.*Api|requiredApiOpts|check.*|addUpdate|getConsumerFromInfo|ordered|getOrderedPushConsumer)$/;
const apis = [["", js], ["streams.", jsm.streams], ["consumers.", jsm.consumers], ["consumers.", js.consumers], ["Stream.", handle]];
for (const [prefix, api] of apis) {
  for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(api)))) {
    if (typeof value === "function" && !internal.test(name) && !calls[prefix + name]) throw new Error(`${prefix}${name} is not tried`);
  }
}
// The errors for a new consumer that has no leader yet: the gateway's, and after 10 s that of nats-server.
const electing = /try again|temporarily unavailable/;

/** @returns {Promise<void>} */
async function deleteConsumers() {
  try {
    for (const consumer of await jsm.consumers.list(stream).next()) await jsm.consumers.delete(stream, consumer.name);
  } catch (e) {
    if (!electing.test(String(e))) throw e;
    await deleteConsumers();
  }
}

for (const [name, call] of Object.entries(calls)) {
  let outcome;
  do {
    outcome = await Promise.race([
      jsm.consumers.add(stream, { durable_name: "pull", ack_policy: "explicit", max_ack_pending: 1 }).then(call)
        .then((result) => (result && result.length !== 0 ? "works" : "finds nothing"), (e) => `${e.message} ${e.cause?.message ?? ""}`),
      new Promise((resolve) => { setTimeout(resolve, 15_000, "timeout"); }),
    ]);
  } while (electing.test(outcome));
  await deleteConsumers();
  console.log(`${name}\t${outcome}`);
}
process.exit(0);
