// Why a user's programs work or fail: their last refusals and disconnects, accounts, credentials and connections.
import { cmd, put, sentence, trouble, when } from "./dom.js";
import { count, el, foreign, forgetPlaces, hiddenSection, soft } from "./parts.js";
import { showGrants, showTokens } from "./access.js";
import { showConnections } from "./connections.js";
import { showWorkloads } from "./workloads.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Access, Token} from "./access.js" */
/** @import {Connections} from "./connections.js" */
/** @import {Workload} from "./workloads.js" */
/**
 * @typedef {{at: string, times: number, what: string, where: string, advice: string, next: string, bad: boolean}} Incident
 * @typedef {{state: string, refusals: Incident[] | null, disconnects: Incident[] | null, unknown: string[] | null, logs: string,
 *   grants: Access[], tokens: Token[], workloads: Workload[] | null, connections: Connections | null}} Diagnosis
 */

const sections = ["refusals", "disconnects", "grants", "tokens", "workloads", "connections"];
/** Continues a sentence that begins with the user's name. */
let state = "";

export function reset() {
  state = "";
  forgetPlaces(...sections);
  put(el("div", { id: "diagnosis", class: "console", hidden: true }));
}

/** @param {string} handle */
export const summary = handle => [foreign(handle), state && ` ${state}.`];

/** @param {Update<Diagnosis>} update @param {Top} top */
export function heard({ data, fault }, top) {
  state = data?.state ?? "";
  if (!data) return put(el("div", { id: "diagnosis", class: "console" }, trouble(fault)));
  if (!document.getElementById("refusals")) put(el("div", { id: "diagnosis", class: "console" }, sections.map(hiddenSection)));
  put(incidents("refusals", "Last refused logins", data.refusals ?? [], data.unknown?.map(text => el("p", { class: "soft" }, text))));
  put(incidents("disconnects", "Last disconnects", data.disconnects ?? [],
    data.logs && [el("p", { class: "soft" }, "Only the servers' logs have a publish or subscription that was not permitted:"), cmd(data.logs)]));
  showGrants(data.grants, "", top);
  showTokens(data, "", top);
  showWorkloads(data.workloads ?? [], "", top);
  if (data.connections) showConnections(data.connections, top, "user");
}

/** @param {string} id @param {string} title @param {Incident[]} all the newest first @param {unknown} below */
function incidents(id, title, all, below) {
  /** Repeated advice would bury the rest. @param {Incident} incident */
  const isFirstOfKind = incident => all.find(other => other.advice === incident.advice && other.next === incident.next) === incident;
  /** @param {Incident} i */
  const item = i => el("li", {},
    el("p", {}, el("b", { class: i.bad ? "failed" : "" }, foreign(sentence(i.what))), " ",
      soft(i.times > 1 ? `${count(i.times)} times, last ${when(i.at)}` : when(i.at))),
    i.where && el("p", { class: "soft" }, foreign(i.where)),
    isFirstOfKind(i) && [i.advice && el("p", {}, foreign(sentence(i.advice))), i.next && cmd(i.next)]);
  return el("section", { id, class: "part", "aria-label": title }, el("header", {}, el("h2", {}, title)),
    all.length ? el("ul", { class: "troubles" }, all.map(item)) : el("div", { class: "nothing" }, "None is known."), below);
}
