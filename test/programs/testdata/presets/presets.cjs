// Does the job of one preset with nats.js: presets.cjs JOB [ARGUMENT]. NATS_URL, NATS_CA and NATS_TOKEN say where to log in, and
// NATS_INBOX_PREFIX may name a private inbox. It prints the result.
const { jetstream } = require("@nats-io/jetstream");
const { Kvm } = require("@nats-io/kv");
const { Objm } = require("@nats-io/obj");
const { Svcm } = require("@nats-io/services");
const { connect } = require("@nats-io/transport-node");

/** @typedef {import("@nats-io/transport-node").NatsConnection} Connection */

const patient = { timeout: 30_000 };

/** @type {Record<string, (nc: Connection, argument: string) => Promise<string | number>>} */
const jobs = {
  async publish(nc, text) {
    return (await jetstream(nc, patient).publish("orders.new", text)).stream;
  },
  async consume(nc) {
    const consumer = await jetstream(nc, patient).consumers.get("ORDERS", "worker");
    const message = await consumer.next();
    if (!message) throw new Error("the consumer has no message");
    await message.ackAck();
    return message.string();
  },
  async "write-bucket"(nc, text) {
    const bucket = await new Kvm(jetstream(nc, patient)).open("carts");
    await bucket.put("gone", text);
    await bucket.delete("gone");
    return bucket.put("ann", text);
  },
  async "read-bucket"(nc) {
    const bucket = await new Kvm(jetstream(nc, patient)).open("carts");
    const keys = [];
    for await (const key of await bucket.keys()) keys.push(key);
    return keys.includes("ann") ? ((await bucket.get("ann"))?.string() ?? "") : `only the keys ${keys}`;
  },
  async watch(nc) {
    let bytes = 0;
    for await (const entry of await (await new Kvm(jetstream(nc, patient)).open("large")).watch()) {
      bytes += entry.value.length;
      if (entry.key === "last") break;
    }
    return bytes;
  },
  async "write-objects"(nc, text) {
    const store = await new Objm(jetstream(nc, patient)).open("files");
    await store.putBlob({ name: "note" }, new Uint8Array(300_000));
    await store.delete("note");
    return (await store.putBlob({ name: "note" }, new TextEncoder().encode(text))).name;
  },
  async "read-objects"(nc) {
    const store = await new Objm(jetstream(nc, patient)).open("files");
    const names = (await store.list()).map((info) => info.name);
    return names.includes("note") ? new TextDecoder().decode((await store.getBlob("note")) ?? undefined) : `only the objects ${names}`;
  },
  async serve(nc) {
    const service = await new Svcm(nc).add({ name: "prices", version: "1.0.0" });
    service.addGroup("prices").addEndpoint("echo", (_, request) => {
      request.respond(request.data);
    });
    return String(await service.stopped);
  },
  async call(nc, text) {
    for await (const found of await new Svcm(nc).client({ strategy: "count", maxMessages: 1, maxWait: patient.timeout }).ping("prices")) {
      return (await nc.request(`${found.name}.echo`, text, patient)).string();
    }
    throw new Error("the service does not respond to a ping");
  },
  async request(nc, subject) {
    return nc.request(subject, "", patient).then(
      () => "accepted",
      (/** @type {Error} */ error) => error.message,
    );
  },
};

/** @returns {Promise<void>} */
async function main() {
  const env = process.env;
  const inbox = env.NATS_INBOX_PREFIX ? { inboxPrefix: env.NATS_INBOX_PREFIX } : {};
  const nc = await connect({ servers: env.NATS_URL, tls: { caFile: env.NATS_CA }, token: env.NATS_TOKEN, ...inbox });
  const [job, argument] = process.argv.slice(2);
  console.log(String(await jobs[job](nc, argument)));
  await nc.close();
}

main();
