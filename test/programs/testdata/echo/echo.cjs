// The program of ../../echo with nats.js. NATS_MODULE names the module, whose name has changed with version 3.
const { readFileSync } = require("node:fs");

/** @type {typeof import("@nats-io/transport-node")} */
const nats = require(process.env.NATS_MODULE);

/** @returns {import("@nats-io/transport-node").NodeConnectionOptions} */
function optionsFromEnvironment() {
  const env = process.env;
  const options = { servers: env.NATS_URL.split(","), maxReconnectAttempts: -1 };
  if (env.NATS_CA) options.tls = { caFile: env.NATS_CA };
  if (env.NATS_PASSWORD) Object.assign(options, { user: "app", pass: env.NATS_PASSWORD });
  if (env.NATS_NKEY) options.authenticator = nats.nkeyAuthenticator(readFileSync(env.NATS_NKEY));
  if (env.NATS_CREDS) options.authenticator = nats.credsAuthenticator(readFileSync(env.NATS_CREDS));
  if (env.NATS_PERSIST) Object.assign(options, { ignoreAuthErrorAbort: true, pingInterval: 5000, timeout: 5000 });
  return options;
}

/**
 * @param {import("@nats-io/transport-node").NatsConnection} nc
 * @returns {Promise<void>}
 */
async function printEvents(nc) {
  for await (const event of nc.status()) {
    if (event.type === "reconnect") console.log("reconnected");
    if (event.type === "error") console.log(`error: ${event.error ?? event.data}`);
  }
}

/**
 * @param {string} subject
 * @returns {Promise<unknown>} why the connection has ended
 */
async function respond(subject) {
  const nc = await nats.connect(optionsFromEnvironment());
  nc.subscribe(subject, { callback: (error, message) => error || message.respond(message.data) });
  printEvents(nc);
  return nc.closed();
}

respond(process.argv[2])
  .catch((/** @type {Error} */ error) => error)
  .then((reason) => {
    console.log(`closed: ${reason}`);
    process.exit(1);
  });
