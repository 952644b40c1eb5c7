// One application account: its usage, streams and connections, who has access, and their login tokens.
import { choice, cmd, doubt, field, past, put, suggest, when } from "./dom.js";
import { act } from "./call.js";
import { ask, button, count, el, foreign, forgetPlaces, gauge, headline, layOut, plural, reveal, showList, silentNodes, sizeOf, soft, tiles, unavailable, valueOf } from "./parts.js";
import { showConnections } from "./connections.js";
import { consequences, previewRevoke } from "./consequences.js";

/** @import {Column, Finding, Top, Update} from "./parts.js" */
/** @import {Note} from "./consequences.js" */
/** @import {Connections} from "./connections.js" */
/**
 * @typedef {{disk: number, memory: number, streams: number, consumers: number, connections: number}} Limits
 * @typedef {{name: string, declared: boolean, limits: Limits, usage: Limits, users: number, finding: Finding}} Account
 * @typedef {{name: string, memory: boolean, single_replica: boolean, nodes: string[], leader: string, messages: number, bytes: number,
 *   consumers: number}} Stream
 * @typedef {{nkey: string, handle: string, rights: string, user_status: string, expires_at: string | null, default: boolean,
 *   granted_by: string}} Access
 * @typedef {{id: string, name?: string, nkey: string, handle: string, expires_at: string | null, last_used: string | null, ended?: string,
 *   ends_at?: string}} Token
 * @typedef {Account & {streams: Stream[], grants: Access[], tokens: Token[], connections: Connections | null, missing: string[]}} Page
 */

const sections = ["usage", "streams", "grants", "tokens", "connections"];
/** The account that is shown. */
let name = "";

/** @param {HTMLElement} main */
export function show(main) {
  forgetPlaces(...sections);
  layOut(main, ...sections);
}

/** Returns the use of one limit, in words and as a bar. @param {Account} account @param {keyof Limits} resource */
export function usage(account, resource) {
  if (!account.declared) return soft("–");
  const format = resource === "disk" || resource === "memory" ? sizeOf : count;
  return [format(account.usage[resource]), " ", soft("of " + format(account.limits[resource])), gauge(account.usage[resource], account.limits[resource])];
}

/** @param {Update<Page>} update @param {Top} top */
export function heard({ data: page, fault }, top) {
  if (!page) return unavailable("This account is not available.", fault, ...sections);
  name = page.name;
  headline(`${name} ${page.finding.text || `has ${plural(page.usage.streams, "stream")} and ${plural(page.usage.connections, "connection")}`}.`);
  put(tiles("usage", [["Disk, all replicas", usage(page, "disk")], ["Memory, all replicas", usage(page, "memory")], ["Streams", usage(page, "streams")],
    ["Consumers of one stream", usage(page, "consumers")], ["Connections", usage(page, "connections")]]));
  showStreams(page);
  showGrants(page.grants, top);
  showTokens(page, top);
  if (page.connections) showConnections(page.connections, top);
}

/** @param {Stream} stream */
function kindOf({ name, memory }) {
  const kind = name.startsWith("KV_") ? "key-value bucket" : name.startsWith("OBJ_") ? "object store" : "stream";
  return kind + (memory ? ", in memory" : "");
}

/** @param {Stream} stream */
function replicas({ nodes, leader, single_replica: isSingle }) {
  if (isSingle) return el("span", { class: "plate warn" }, "only " + nodes.join(" "));
  return [nodes.map(node => [node === leader ? el("b", {}, node, el("span", { class: "sr" }, " (leader)")) : node, " "]), !leader && el("span", { class: "plate bad" }, "no leader")];
}

/** @param {Page} page */
function showStreams(page) {
  showList({
    id: "streams", title: "Streams and buckets", rows: page.streams, words: s => `${s.name} ${kindOf(s)}`,
    beside: page.streams.length > 0 && soft("the bold replica leads"), below: silentNodes(page.missing, "its replicas and connections are not counted"),
    empty: page.usage.streams ? "Only users with full access see their names." : "The programs of this account have created none yet.",
    columns: [
      { title: "Name", cell: s => foreign(s.name) },
      { title: "Kind", class: "wide", cell: kindOf },
      { title: "Replicas", cell: replicas },
      { title: "Messages", class: "n", cell: s => count(s.messages) },
      { title: "Size", class: "n wide", cell: s => sizeOf(s.bytes) },
      { title: "Consumers", class: "n wide", cell: s => count(s.consumers) },
    ],
  });
}

/** @param {string | null} at */
const expiry = at => at ? when(at) : soft("never");

/** @param {Access[]} grants @param {Top} top */
function showGrants(grants, top) {
  /** @type {Column<Access>[]} */
  const columns = [
    { title: "User", cell: g => [g.handle, " ", g.user_status !== "active" && el("span", { class: "plate" }, g.user_status)] },
    { title: "Rights", class: "text", cell: g => [foreign(g.rights), g.granted_by === "sso" && soft(", through a group"), g.default && soft(", default account")] },
    { title: "Expires", class: "wide", cell: g => expiry(g.expires_at) },
  ];
  if (top.admin) columns.push({ title: "", class: "acts", cell: g => button("end-" + g.nkey, "End access", () => endAccess(g), "add") });
  showList({
    id: "grants", title: top.inspects ? "Who has access" : "Your access", rows: grants, columns, words: g => `${g.handle} ${g.rights}`,
    beside: top.admin && button("grant", "Grant access", grantAccess), empty: "Nobody may use this account yet.",
  });
}

/** @param {Page} page @param {Top} top */
function showTokens({ tokens, grants }, top) {
  /** @param {{nkey: string}} user */
  const mayChange = user => top.admin || user.nkey === top.nkey;
  /** @type {Column<Token>[]} */
  const columns = [
    { title: "User", cell: t => t.handle },
    { title: "Name", class: "text", cell: t => [t.name ?? soft("–"), " ", t.ended && el("span", { class: "plate" }, t.ended)] },
    { title: "ID", class: "wide", cell: t => el("code", {}, t.id) },
    { title: "Expires", class: "wide", cell: t => t.ended ? soft("–") : expiry(t.ends_at ?? t.expires_at) },
    { title: "Last used", class: "wide", cell: t => t.last_used ? [past(t.last_used), soft(" ago")] : soft("never") },
  ];
  if (tokens.some(mayChange)) columns.push({ title: "", class: "acts", cell: t => mayChange(t) && !t.ended && button("revoke-" + t.id, "Revoke", () => revokeToken(t), "add") });
  showList({
    id: "tokens", title: "Login tokens", rows: tokens, columns, words: t => `${t.handle} ${t.name ?? ""} ${t.id} ${t.ended ?? ""}`,
    beside: grants.some(mayChange) && button("new-token", "Create a token", () => createToken(top)),
    empty: "A login token lets a NATS program connect without an nkey.",
  });
}

/** @param {string} [value] */
const userInput = value => suggest(el("input", { name: "user", value, required: true, autocomplete: "off" }), act("people").catch(() => []));

/** Makes a change, and keeps the dialog open if a node has not confirmed it, or if there is more to say. @param {HTMLElement} out @param {string} action @param {object} about */
async function change(out, action, about) {
  const done = await act(action, about);
  // The dialog of a revoke has shown all but the warnings.
  const notes = action === "ungrant" ? done.notes?.filter((/** @type {Note} */ note) => note.warning) : done.notes;
  const left = [consequences(notes), doubt(done)].filter(Boolean);
  out.replaceChildren(...left);
  return left.length > 0;
}

/** @param {string} hours "0": never; empty: unchanged */
const lifetime = hours => ({ for: Number(hours), permanent: hours === "0" });

function grantAccess() {
  const account = name;
  ask({
    title: "Grant access to " + account, yes: "Grant", text: "What you leave unchanged stays as the user had it. A first grant is full and permanent.",
    fields: [field("User", userInput()),
      field("Rights", choice("mode", { "": "unchanged", full: "full: every subject, with JetStream", "subscribe-only": "subscribe only" }, "")),
      field("Expires", choice("hours", { "": "unchanged", 0: "never", 8: "in 8 hours", 720: "in 30 days" }, ""))],
    act: (form, out) => {
      const mode = valueOf(form, "mode");
      return change(out, "grant", { account, user: valueOf(form, "user"), rights: mode ? { mode } : null, ...lifetime(valueOf(form, "hours")) });
    },
  });
}

/** @param {Access} grant */
function endAccess(grant) {
  const account = name;
  ask({
    title: `End the access of ${grant.handle} to ${account}?`, yes: "End access", keep: "Keep", bad: true,
    text: "This closes their connections to the account, and ends their login tokens for it. Its streams stay.",
    fields: [previewRevoke({ user: grant.nkey, account })],
    act: (_, out) => change(out, "ungrant", { account, user: grant.nkey }),
  });
}

/** @param {Top} top */
function createToken(top) {
  const account = name;
  ask({
    title: "Create a login token for " + account, yes: "Create token", text: top.admin ? "For yourself, or for a machine that has access." : undefined,
    fields: [top.admin && field("User", userInput(top.me)), field("Name, to tell what it is for", el("input", { name: "name", autocomplete: "off" })),
      field("Expires", choice("hours", { 24: "in a day", 2160: "in 90 days", 8760: "in a year", 0: "never" }, "2160"))],
    act: async (form, out) => {
      const made = await act("token", { account, user: valueOf(form, "user") || top.nkey, text: valueOf(form, "name"), ...lifetime(valueOf(form, "hours")) });
      return reveal(form, out, el("p", {}, `This is shown only now. A NATS client connects with it as ${made.handle}: as its token, as its password, or in its URL.`), cmd(made.token));
    },
  });
}

/** @param {Token} token */
function revokeToken(token) {
  ask({
    title: `Revoke the token ${token.name ?? token.id} of ${token.handle} permanently?`, text: "This closes the connections that use it.",
    yes: "Revoke", keep: "Keep", bad: true, act: (_, out) => change(out, "untoken", { id: token.id }),
  });
}
