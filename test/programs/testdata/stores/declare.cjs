// Declares a stream and a bucket with the defaults of nats.js, as a program does at each start. NATS_URL says where.
const { jetstream, jetstreamManager } = require("@nats-io/jetstream");
const { Kvm } = require("@nats-io/kv");
const { connect } = require("@nats-io/transport-node");

async function main() {
  const nc = await connect({ servers: process.env.NATS_URL });
  const patient = { timeout: 30000 };
  const manager = await jetstreamManager(nc, patient);
  await manager.streams.add({ name: "JS" });
  await manager.streams.update("JS", { subjects: ["JS"] });
  await new Kvm(jetstream(nc, patient)).create("js");
  await nc.close();
}

main();
