// A user's accounts and credentials, and why their programs work or fail: connections, refusals and disconnects.
import { cmd, put, sentence, trouble, when } from "./dom.js";
import { code, count, el, foreign, forgetPlaces, hiddenSection, soft } from "./parts.js";
import { showGrants, showTokens } from "./access.js";
import { showConnections } from "./connections.js";
import { showWorkloads } from "./workloads.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Access, Token} from "./access.js" */
/** @import {Connections} from "./connections.js" */
/** @import {Workload} from "./workloads.js" */
/**
 * @typedef {{summary: string, advice?: string, next?: string, count: number, first: string, last: string, app_account?: string,
 *   token_id?: string, node: string, address: string, client?: string, unverified?: boolean, routine?: boolean,
 *   recovered?: boolean}} Incident
 * @typedef {{state: string, refusals: Incident[] | null, disconnects: Incident[] | null, known_since: string, logs: string,
 *   grants: Access[], tokens: Token[], workloads: Workload[] | null, connections: Connections, unlisted: number}} Diagnosis
 */

const sections = ["grants", "tokens", "workloads", "connections", "refusals", "disconnects", "violations"];
const maxIncidents = 6;
/** Continues a sentence that begins with the user's name. */
let state = "";

export function reset() {
  state = "";
  forgetPlaces(...sections);
  put(el("div", { id: "diagnosis", class: "console", hidden: true }));
}

/** @param {string} handle @param {string} [status] replaces the state of the user's connections */
export const summary = (handle, status) => [foreign(handle), (status || state) && ` ${status || state}.`];

/** @param {Update<Diagnosis>} update @param {Top} top */
export function heard({ data, fault }, top) {
  state = data?.state ?? "";
  if (!data) return put(el("div", { id: "diagnosis", class: "console" }, fault ? trouble(fault) : soft("This node has no further information about this user.")));
  if (!document.getElementById("refusals")) put(el("div", { id: "diagnosis", class: "console" }, sections.map(hiddenSection)));
  const none = `None since ${when(data.known_since)}.`;
  put(incidents("refusals", "Last refused logins", data.refusals ?? [], none));
  put(incidents("disconnects", "Last disconnects", data.disconnects ?? [], none));
  put(violations(data.logs));
  showGrants(data, "", top);
  showTokens(data, "", top);
  showWorkloads(data, "", top);
  showConnections(data.connections, top, { ofUser: true, unlisted: data.unlisted });
}

/** @param {string} command empty for a viewer who cannot run it */
const violations = command => el("section", { id: "violations", class: "part", "aria-label": "Permission violations" },
  el("header", {}, el("h2", {}, "Permission violations"), el("span", { class: "plate" }, "not checked here")),
  el("p", {}, "A program that is denied a publish or a subscription stays connected, and gets the error ", code("Permissions Violation"), ". Look in its own log. ",
    command ? "The servers log it too. This reads their logs, by ssh unless the cluster is local:" : "An operator also finds it in the servers' logs."),
  command !== "" && cmd(command));

/** @param {Incident} i */
const circumstances = i => [
  i.count > 1 ? `${count(i.count)} times since ${when(i.first)}, last at ${when(i.last)}` : when(i.last), i.app_account && "account " + i.app_account,
  i.token_id && "token " + i.token_id, i.node && "on " + i.node, i.address && "from " + i.address, i.client && "client " + i.client,
].filter(Boolean).join(" · ");

/** @param {Incident} i */
function incident(i) {
  const isOpen = !i.routine && !i.recovered;
  return el("li", {},
    el("p", {}, el(i.routine ? "span" : "b", { class: isOpen ? "failed" : null }, foreign(sentence(i.summary))), " ",
      i.recovered && !i.routine && el("span", { class: "plate" }, "connected since")),
    el("p", { class: "soft" }, foreign(circumstances(i)), i.unverified && ". The client has not proven that it is this user."),
    !i.routine && i.advice && el("p", {}, i.advice), isOpen && i.next && cmd(i.next));
}

/** @param {string} id @param {string} title @param {Incident[]} all the newest first @param {string} none */
function incidents(id, title, all, none) {
  const shown = all.toSorted((a, b) => Number(a.routine ?? false) - Number(b.routine ?? false)).slice(0, maxIncidents);
  return el("section", { id, class: "part", "aria-label": title }, el("header", {}, el("h2", {}, title)),
    all.length ? el("ul", { class: "troubles" }, shown.map(incident)) : el("div", { class: "nothing" }, none),
    all.length > shown.length && el("p", { class: "soft" }, `And ${count(all.length - shown.length)} more.`));
}
