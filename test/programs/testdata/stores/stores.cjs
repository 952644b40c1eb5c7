// Uses the key-value and object stores of nats.js. NATS_URL, NATS_CA and NATS_TOKEN say where to log in.
//
// It copies the value of "colour" in the bucket "settings" to the bucket "locks", whose key only one caller can create. Then it
// stores the object "photo" of the store "uploads" reversed in the store "results". It prints what it has seen as JSON.
const { jetstream } = require("@nats-io/jetstream");
const { Kvm } = require("@nats-io/kv");
const { Objm } = require("@nats-io/obj");
const { connect } = require("@nats-io/transport-node");

/** @typedef {import("@nats-io/jetstream").JetStreamClient} JetStream */

/**
 * @param {JetStream} js
 * @returns {Promise<{watched: string, secondCreate: string}>}
 */
async function useKeyValue(js) {
  const settings = await new Kvm(js).open("settings");
  let watched = "";
  for await (const entry of await settings.watch({ key: "colour" })) {
    watched = entry.string();
    break;
  }
  const locks = await new Kvm(js).create("locks", { replicas: 3 });
  await locks.create("leader", watched);
  const secondCreate = await locks.create("leader", "other").then(
    () => "succeeded",
    (/** @type {Error} */ error) => error.message,
  );
  return { watched, secondCreate };
}

/**
 * @param {JetStream} js
 * @returns {Promise<void>}
 */
async function useObjects(js) {
  const uploads = await new Objm(js).open("uploads");
  const photo = await uploads.getBlob("photo");
  if (!photo) throw new Error("the store uploads has no object photo");
  const results = await new Objm(js).create("results", { replicas: 3 });
  await results.putBlob({ name: "reversed" }, photo.reverse());
}

/** @returns {Promise<void>} */
async function main() {
  const env = process.env;
  const nc = await connect({ servers: env.NATS_URL, tls: { caFile: env.NATS_CA }, token: env.NATS_TOKEN });
  const js = jetstream(nc, { timeout: 30_000 }); // on a busy machine, a new stream is slow to elect its leader
  const seen = await useKeyValue(js);
  await useObjects(js);
  await nc.close();
  console.log(JSON.stringify(seen));
}

main();
