// A company's provider of accounts. Whoever opens its page is signed in as the person that
// the test has named last. One JSON request a line, and one answer.
import crypto from "node:crypto";
import http from "node:http";
import path from "node:path";
import readline from "node:readline";
import { pathToFileURL } from "node:url";

console.warn = console.info = () => {};
const { default: Provider } = await import(pathToFileURL(path.join(process.argv[2], "node_modules/oidc-provider/lib/index.js")).href);

const people = {}; // by subject: groups, name; a disabled one is missing
let current, provider, server, port, asked = 0, fault = {};
const stored = new Map();

// Memory outlives a restart of the provider, as a database would.
class Memory {
  constructor(model) { this.model = model; }
  key(id) { return this.model + ":" + id; }
  async upsert(id, payload) { stored.set(this.key(id), structuredClone(payload)); }
  async find(id) { return stored.get(this.key(id)); }
  async findByUid(uid) { return [...stored.entries()].find(([k, v]) => k.startsWith(this.model + ":") && v.uid === uid)?.[1]; }
  async findByUserCode() {}
  async consume(id) { stored.get(this.key(id)).consumed = Math.floor(Date.now() / 1000); }
  async destroy(id) { stored.delete(this.key(id)); }
  async revokeByGrantId(grant) { for (const [k, v] of stored) if (v.grantId === grant) stored.delete(k); }
}

// settings override those of the client. With userinfoOnly the ID token has no groups and no name, as the standard says.
async function start({ client, settings, userinfoOnly }) {
  const { privateKey } = crypto.generateKeyPairSync("rsa", { modulusLength: 2048 });
  const key = { ...privateKey.export({ format: "jwk" }), kid: crypto.randomUUID(), use: "sig", alg: "RS256" };
  server = http.createServer((req, res) => serve(req, res).catch(error => { res.statusCode = 500; res.end(error.stack); }));
  await new Promise((done, fail) => server.once("error", fail).listen(port ?? 0, "127.0.0.1", done));
  port = server.address().port;
  const issuer = `http://127.0.0.1:${port}`;
  provider = new Provider(issuer, {
    adapter: Memory, jwks: { keys: [key] }, cookies: { keys: ["test"] }, scopes: ["openid", "offline_access", "profile", "groups"],
    clients: [{ client_id: client, application_type: "native", token_endpoint_auth_method: "none", redirect_uris: ["http://127.0.0.1/"], grant_types: ["authorization_code", "refresh_token"], ...settings }],
    claims: { openid: ["sub"], profile: ["preferred_username"], groups: ["groups", "realm_access", "roles", "scope"] }, conformIdTokenClaims: Boolean(userinfoOnly),
    findAccount: (_, id) => people[id] && { accountId: id, claims: () => ({ sub: id, groups: people[id].groups, preferred_username: people[id].name, ...people[id].claims }) },
    features: { devInteractions: { enabled: false } }, interactions: { url: (_, i) => "/page/" + i.uid }, rotateRefreshToken: true,
    ttl: { AccessToken: 600, AuthorizationCode: 60, Grant: 86400, IdToken: 600, Interaction: 600, RefreshToken: 86400, Session: 86400 },
  });
  return { issuer };
}

async function serve(req, res) {
  if (req.url === "/token") asked++;
  if (req.url === fault.path && fault.status) { // a proxy responds in place of the provider
    fault.hits++;
    return res.writeHead(fault.status, { "content-type": "text/html" }).end("<h1>error</h1>");
  }
  if (req.url === fault.path && fault.delay) { // the request has its effect at once, and the response is late
    const end = res.end.bind(res), delay = fault.delay;
    fault.hits++;
    res.end = (...args) => setTimeout(() => end(...args), delay);
  }
  if (!req.url.startsWith("/page/")) return provider.callback()(req, res);
  const { prompt, params, session, grantId } = await provider.interactionDetails(req, res);
  if (prompt.name === "login") return provider.interactionFinished(req, res, { login: { accountId: current } }, { mergeWithLastSubmission: false });
  const grant = (grantId && await provider.Grant.find(grantId)) || new provider.Grant({ accountId: session.accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(req, res, { consent: { grantId: await grant.save() } }, { mergeWithLastSubmission: true });
}

const ops = {
  start,
  stop: () => new Promise(done => { server.close(() => done({})); server.closeAllConnections(); }),
  person: ({ subject, name, groups, claims }) => { people[current = subject] = { name, groups, claims }; return {}; },
  fault: ({ path, status, delay }) => { fault = { path, status, delay, hits: 0 }; return {}; },
  hits: () => ({ hits: fault.hits }),
  disable: ({ subject }) => { delete people[subject]; return {}; },
  asked: () => ({ asked }),
};
for await (const line of readline.createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const answer = await (async () => ops[request.op](request))().catch(error => ({ error: error.stack }));
  process.stdout.write(JSON.stringify(answer) + "\n");
}
process.exit();
