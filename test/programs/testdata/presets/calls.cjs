// Makes each call that nats.js has for the job of a preset, on a connection of its own, and prints their errors as JSON.
// MAJOR_VERSION is 2 or 3. NATS_URL and NATS_CA say where to log in, and LOGINS has the token and the inbox of each job.
const assert = require("node:assert");
const { randomUUID } = require("node:crypto");
const { jetstream } = require("@nats-io/jetstream");
const { Kvm } = require("@nats-io/kv");
const { Objm } = require("@nats-io/obj");
const { Svcm } = require("@nats-io/services");
const version3 = require("@nats-io/transport-node");
const version2 = require("nats");

/** @typedef {Record<string, Record<string, (client: Client) => Promise<unknown>>>} Calls by job and name */

const env = process.env;
const isVersion2 = env.MAJOR_VERSION === "2";
const patient = { timeout: 30_000 };
const bytes = new TextEncoder().encode("text");

/** Client hides how the two versions open things. */
class Client {
  /** @param {any} nc */
  constructor(nc) {
    this.nc = nc;
    const options = { ...patient }; // version 3 writes the inbox into them
    this.js = isVersion2 ? nc.jetstream(options) : jetstream(nc, options);
    this.services = isVersion2 ? nc.services : new Svcm(nc);
    this.name = randomUUID(); // of a key or an object that does not exist
  }
  manager() {
    return this.js.jetstreamManager();
  }
  worker() {
    return this.js.consumers.get("ORDERS", "worker");
  }
  async order() {
    return (await this.worker()).next();
  }
  bucket(name = "carts") {
    return isVersion2 ? this.js.views.kv(name) : new Kvm(this.js).open(name);
  }
  store() {
    return isVersion2 ? this.js.views.os("files") : new Objm(this.js).open("files");
  }
  async storeWithObject() {
    const store = await this.store();
    await store.putBlob({ name: this.name }, bytes);
    return store;
  }
  discovery() {
    return this.services.client({ strategy: "count", maxMessages: 1, maxWait: patient.timeout });
  }
}

/**
 * @param {AsyncIterable<any> | Promise<AsyncIterable<any>>} values
 * @param {(value: any) => boolean} isWanted
 */
async function first(values, isWanted = Boolean) {
  for await (const value of await values) {
    if (isWanted(value)) return value;
  }
  throw new Error("nothing has arrived");
}

/** @param {string} job */
function logIn(job) {
  const { token, inbox } = JSON.parse(env.LOGINS ?? "")[job];
  const options = { servers: env.NATS_URL, tls: { caFile: env.NATS_CA }, token, ...(inbox ? { inboxPrefix: inbox } : {}) };
  return (isVersion2 ? version2 : version3).connect(options);
}

/** @type {Calls} */
const commonCalls = {
  publish: {
    publish: (c) => c.js.publish("orders.new", bytes, { msgID: c.name, expect: { streamName: "ORDERS" } }),
    jetstreamManager: (c) => c.manager(),
  },
  consume: {
    "consumer.info": async (c) => (await c.worker()).info(),
    "consumer.fetch": async (c) => first((await c.worker()).fetch({ max_messages: 1 })),
    "consumer.consume": async (c) => first((await c.worker()).consume({ max_messages: 1 })),
    "consumer.delete": async (c) => (await c.worker()).delete(),
    "msg.ack": async (c) => (await c.order()).ack(),
    "msg.ackAck": async (c) => assert(await (await c.order()).ackAck()),
    "msg.nak": async (c) => (await c.order()).nak(),
    "msg.working": async (c) => (await c.order()).working(),
    "msg.term": async (c) => (await c.order()).term(),
    "stream.getConsumer": async (c) => (await c.js.streams.get("ORDERS")).getConsumer("worker"),
    "stream.getMessage": async (c) => (await c.js.streams.get("ORDERS")).getMessage({ seq: 1 }),
    "streams.find": async (c) => (await c.manager()).streams.find("orders.new"),
    "streams.names": async (c) => first((await c.manager()).streams.names()),
    "streams.list": async (c) => first((await c.manager()).streams.list()),
    "consumers.get(stream)": async (c) => (await c.js.consumers.get("ORDERS")).next(),
    "consumers.add": async (c) => (await c.manager()).consumers.add("ORDERS", { durable_name: "worker", ack_policy: "explicit" }),
    "consumers.list": async (c) => first((await c.manager()).consumers.list("ORDERS")),
  },
  "read-bucket": {
    "kv.get": async (c) => assert(await (await c.bucket()).get("ann")),
    "kv.get of a revision": async (c) => assert(await (await c.bucket()).get("ann", { revision: 1 })),
    "kv.history": async (c) => first((await c.bucket()).history({ key: "ann" })),
    "kv.keys": async (c) => first((await c.bucket()).keys()),
    "kv.keys with filters": async (c) => first((await c.bucket()).keys(["ann", "bob"])),
    "kv.status": async (c) => (await c.bucket()).status(),
  },
  watch: {
    "kv.watch": async (c) => first((await c.bucket("large")).watch(), (entry) => entry.key === "last"),
  },
  "write-bucket": {
    "kv.put": async (c) => (await c.bucket()).put(c.name, bytes),
    "kv.create": async (c) => (await c.bucket()).create(c.name, bytes),
    "kv.update": async (c) => (await c.bucket()).update(c.name, bytes, await (await c.bucket()).put(c.name, bytes)),
    "kv.delete": async (c) => (await c.bucket()).delete(c.name),
    "kv.purge": async (c) => (await c.bucket()).purge(c.name),
    "kv.purgeDeletes": async (c) => (await c.bucket()).purgeDeletes(0),
    "kv.destroy": async (c) => (await c.bucket()).destroy(),
  },
  "read-objects": {
    "store.info": async (c) => assert(await (await c.store()).info("note")),
    "store.list": async (c) => first((await c.store()).list()),
    "store.get": async (c) => assert.equal(await new Response((await (await c.store()).get("note")).data).text(), "text"),
    "store.getBlob": async (c) => assert(await (await c.store()).getBlob("note")),
    "store.watch": async (c) => first((await c.store()).watch({ includeHistory: true })),
    "store.status": async (c) => (await c.store()).status(),
  },
  "write-objects": {
    "store.put": async (c) => (await c.store()).put({ name: c.name }, new Blob([bytes]).stream()),
    "store.putBlob": async (c) => (await c.storeWithObject()).putBlob({ name: c.name }, new Uint8Array(300_000)),
    "store.update": async (c) => (await c.storeWithObject()).update(c.name, { description: "text" }),
    "store.delete": async (c) => (await c.storeWithObject()).delete(c.name),
    "store.link": async (c) => (await c.store()).link(c.name, await (await c.store()).info("note")),
    "store.linkStore": async (c) => (await c.store()).linkStore(c.name, await c.store()),
    "store.seal": async (c) => (await c.store()).seal(),
    "store.destroy": async (c) => (await c.store()).destroy(),
  },
  call: {
    request: (c) => c.nc.request("prices.echo", bytes, patient),
    requestMany: (c) => first(c.nc.requestMany("prices.echo", bytes, { strategy: "count", maxMessages: 1, maxWait: patient.timeout })),
    "ping(name)": (c) => first(c.discovery().ping("prices")),
    "info(name)": (c) => first(c.discovery().info("prices")),
    "stats(name)": (c) => first(c.discovery().stats("prices")),
    "ping()": (c) => first(c.discovery().ping()),
    "info()": (c) => first(c.discovery().info()),
    "stats()": (c) => first(c.discovery().stats()),
  },
  serve: {
    async "services.add"(c) {
      const service = await c.services.add({ name: "prices", version: "1.0.0" });
      service.addGroup("prices").addEndpoint("own", (_, request) => {
        request.respond(request.data);
      });
      await c.nc.flush();
      const caller = new Client(await logIn("call"));
      await caller.nc.request("prices.own", bytes, patient);
      await first(caller.discovery().stats("prices", service.info().id));
      await service.stop();
    },
  },
};

/** @type {Calls} */
const callsOfVersion2 = {
  consume: {
    pull: (c) => c.js.pull("ORDERS", "worker", 10_000),
    fetch: (c) => first(c.js.fetch("ORDERS", "worker", { batch: 1, expires: 10_000 })),
    async pullSubscribe(c) {
      const subscription = await c.js.pullSubscribe("orders.>", version2.consumerOpts().durable("worker").ackExplicit());
      subscription.pull({ batch: 1 });
      await subscription.consumerInfo();
      await first(subscription);
    },
    "subscribe(subject)": (c) => c.js.subscribe("orders.>", version2.consumerOpts().orderedConsumer()),
  },
  push: {
    subscribe: (c) => first(c.js.subscribe("orders.>", version2.consumerOpts().durable("pushed").deliverTo("deliver.pushed").manualAck())),
    "subscribe with bind": (c) => first(c.js.subscribe("orders.>", version2.consumerOpts().bind("ORDERS", "queued").queue("queued").manualAck())),
  },
  "read-bucket": {
    "views.kv with bindOnly": async (c) => assert(await (await c.js.views.kv("carts", { bindOnly: true })).get("ann")),
    "streams.listKvs": async (c) => first((await c.manager()).streams.listKvs()),
  },
  "read-objects": {
    "streams.listObjectStores": async (c) => first((await c.manager()).streams.listObjectStores()),
  },
};

/** @type {Calls} */
const callsOfVersion3 = {
  publish: {
    startBatch: async (c) => (await c.js.startBatch("orders.new", bytes)).commit("orders.new", bytes),
  },
  consume: {
    "consumers.addOrUpdate": async (c) => (await c.manager()).consumers.addOrUpdate("ORDERS", { durable_name: "worker", ack_policy: "explicit" }),
  },
  push: {
    getPushConsumer: async (c) => first((await c.js.consumers.getPushConsumer("ORDERS", "pushed")).consume()),
    async getBoundPushConsumer(c) {
      const consumer = await c.js.consumers.getBoundPushConsumer({ deliver_subject: "deliver.queued", deliver_group: "queued" });
      await first(consumer.consume());
    },
  },
  "read-bucket": {
    "Kvm.create": (c) => new Kvm(c.js).create("carts"),
    "Kvm.list": (c) => first(new Kvm(c.js).list()),
  },
  "read-objects": {
    "Objm.create": (c) => new Objm(c.js).create("files"),
    "Objm.list": (c) => first(new Objm(c.js).list()),
  },
};

/**
 * Returns the first refusal on a connection, which the library may ignore.
 * @param {any} nc
 * @returns {Promise<string>}
 */
async function refusal(nc) {
  for await (const status of nc.status()) {
    if (status.permissionContext) return `Permissions Violation: ${status.permissionContext.subject}`;
    if (status.type === "error") return String(status.error ?? status.data);
  }
  return "the connection is closed";
}

/**
 * @param {string} job
 * @param {(client: Client) => Promise<unknown>} call
 * @returns {Promise<string>} the error, or ""
 */
async function tryCall(job, call) {
  const nc = await logIn(job);
  const refused = refusal(nc);
  const ended = call(new Client(nc)).then(() => "", String).finally(() => nc.flush());
  const late = new Promise((resolve) => {
    setTimeout(resolve, patient.timeout, "it does not end");
  });
  const result = await Promise.race([refused, ended, late]);
  await nc.flush();
  const lastResult = await Promise.race([refused, result]);
  await nc.close();
  return lastResult;
}

/** @returns {Promise<void>} */
async function main() {
  /** @type {Record<string, string>} */
  const results = {};
  for (const calls of [commonCalls, isVersion2 ? callsOfVersion2 : callsOfVersion3]) {
    for (const [job, named] of Object.entries(calls)) {
      for (const [name, call] of Object.entries(named)) results[name] = await tryCall(job, call);
    }
  }
  process.stdout.write(JSON.stringify(results), () => process.exit()); // refused calls leave timers behind
}

main();
