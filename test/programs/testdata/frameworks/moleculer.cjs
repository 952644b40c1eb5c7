// usage: moleculer.cjs serve|call
// One node of a Moleculer application. NATS_URL, NATS_CA and NATS_TOKEN say where to log in.
const { ServiceBroker } = require("moleculer");

const env = process.env;
const role = process.argv[2];
const broker = new ServiceBroker({
  nodeID: role,
  logLevel: "warn",
  transporter: { type: "NATS", options: { url: env.NATS_URL, tls: { caFile: env.NATS_CA }, token: env.NATS_TOKEN } },
});

/** @returns {Promise<void>} */
async function serve() {
  broker.createService({
    name: "prices",
    actions: {
      /** @param {import("moleculer").Context<{count: number, each: number}>} ctx */
      total: (ctx) => ctx.params.count * ctx.params.each,
    },
    events: {
      /** @param {import("moleculer").Context<{id: string}>} ctx */
      "order.placed": (ctx) => console.log(`event for order ${ctx.params.id}`),
    },
  });
  await broker.start();
  console.log("serving");
}

/** @returns {Promise<void>} */
async function call() {
  await broker.start();
  await broker.waitForServices("prices");
  await broker.emit("order.placed", { id: "A-17" });
  console.log(`total ${await broker.call("prices.total", { count: 6, each: 7 })}`);
  await broker.stop();
}

({ serve, call })[role]();
