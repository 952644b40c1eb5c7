// The connections page: who is connected where, with their traffic.
import { doubt, when } from "./dom.js";
import { act } from "./call.js";
import { age, ask, count, dangerButton, el, foreign, headline, layOut, plural, rowLink, showList, silentNodes, sizeOf, soft, unavailable } from "./parts.js";
import { remark } from "./rights.js";
import { byAge } from "./sorting.js";
import { owns } from "./standing.js";

/** @import {Column, Top, Update} from "./parts.js" */
/**
 * @typedef {{server: string, cid: number, nkey: string, handle: string, address: string, since: string, name: string, lang: string,
 *   version: string, subscriptions: number, in_msgs: number, out_msgs: number, in_bytes: number, out_bytes: number, line: boolean,
 *   suspended: boolean, pending_bytes: number, app_account?: string, token_id?: string, workload_login?: string, instance?: string, leaf_node?: boolean}} Connection
 * @typedef {{connections: Connection[], missing: string[]}} Connections
 */

const slowBytes = 1 << 20;

export const under = "people";
/** @param {Top} top */
export const forbidden = top => !top.inspects;

/** @param {HTMLElement} main */
export function show(main) {
  layOut(main, "connections");
}

/** @param {Update<Connections>} update @param {Top} top */
export function heard(update, top) {
  if (update.is !== "connections") return;
  if (!update.data) return unavailable("The connections are not available.", update.fault, "connections");
  const all = update.data.connections;
  headline(`${plural(all.length, "connection")} of ${plural(new Set(all.map(c => c.nkey)).size, "user")}.`);
  showConnections(update.data, top);
}

/** @param {Connection} c */
const userOf = c => c.handle || c.nkey.slice(0, 8);
/** @param {number} messages @param {number} bytes */
const traffic = (messages, bytes) => [count(messages), " ", soft(`(${sizeOf(bytes)})`)];

/** @param {Connection} c */
const clientOf = c => [
  foreign(c.name), " ",
  c.leaf_node ? el("span", { class: "plate" }, "leaf node") : el("small", {}, foreign(c.line ? "publish stream" : `${c.lang} ${c.version}`)),
  c.instance && remark(c.instance),
  c.token_id && remark("token " + c.token_id),
];

/** What waits for a client that reads too slowly. @param {Connection} c */
const pending = c => c.pending_bytes >= slowBytes ? el("b", { class: "failed" }, sizeOf(c.pending_bytes)) : sizeOf(c.pending_bytes);

/**
 * Fills the section with the id connections. Clients that read too slowly come first.
 * @param {Connections} list
 * @param {Top} top
 * @param {{ofAccount?: boolean, ofUser?: boolean, unlisted?: number}} [scope] what the page around it says already
 */
export function showConnections({ connections, missing }, top, { ofAccount, ofUser, unlisted = 0 } = {}) {
  /** @type {Column<Connection>} */
  const user = { title: "User", sort: userOf, cell: c => [top.inspects ? rowLink("people/" + (c.handle || c.nkey), userOf(c)) : userOf(c),
    !ofAccount && c.app_account && soft(" in " + c.app_account), c.suspended && soft(" suspended")] };
  /** @type {Column<Connection>[]} */
  const columns = [
    ofUser ? { title: "Account", sort: c => c.app_account, cell: c => c.app_account ?? "the rooms" } : user,
    { title: "Client", class: "text", sort: c => c.name, cell: clientOf },
    { title: "Node", sort: c => c.server, cell: c => c.server },
    { title: "Address", class: "wide", sort: c => c.address, cell: c => c.address },
    { title: "Messages in", class: "n wide traffic", sort: c => c.in_msgs, cell: c => traffic(c.in_msgs, c.in_bytes) },
    { title: "Messages out", class: "n wide traffic", sort: c => c.out_msgs, cell: c => traffic(c.out_msgs, c.out_bytes) },
    { title: "Pending", class: "n wide", sort: c => c.pending_bytes, cell: pending },
    { title: "Subscriptions", class: "n wide traffic", sort: c => c.subscriptions, cell: c => count(c.subscriptions) },
    { title: "Open for", class: "n wide", sort: c => byAge(c.since), cell: c => age(c.since) },
  ];
  /** @param {Connection} c */
  const mayClose = c => top.admin || (owns(top, c.app_account ?? "") && !c.line);
  if (top.admin || connections.some(mayClose)) columns.push({ title: "", class: "acts", cell: c => mayClose(c) && dangerButton(`close-${c.server}-${c.cid}`, "Close", () => close(c)) });
  showList({
    id: "connections", title: "Connections", columns, empty: ofUser ? "None is open." : "Nobody is connected.",
    rows: connections.toSorted((a, b) => Number(b.pending_bytes >= slowBytes) - Number(a.pending_bytes >= slowBytes)),
    words: c => `${c.handle} ${c.name} ${c.server} ${c.address} ${c.app_account ?? ""} ${c.instance ?? ""} ${c.token_id ?? ""} ${c.leaf_node ? "leaf node" : ""}`,
    below: [silentNodes(missing, "its connections are not listed"), unlisted > 0 && el("p", { class: "soft" }, `And ${count(unlisted)} more.`)],
  });
}

/** Tells a connection from the others of its user. @param {Connection} c */
export const describeClient = c => [
  el("b", {}, foreign(c.name || "A client without a name")), foreign(c.instance ? ` (${c.instance})` : ""), ` from ${c.address}, connected to ${c.server} since ${when(c.since)}`,
];

/** @param {Connection} c */
function close(c) {
  ask({
    title: `Close the connection of ${userOf(c)} to ${c.server}?`, yes: "Close it", keep: "Keep", bad: true,
    fields: [el("p", {}, describeClient(c)), el("p", {}, "Messages that the client hasn't received yet may be lost. The user keeps their access, so the client may connect again.")],
    act: async (_, out) => {
      const warning = doubt(await act("close", { user: c.nkey, node: c.server, cid: c.cid, account: c.app_account }));
      if (warning) out.replaceChildren(warning);
      return Boolean(warning);
    },
  });
}
