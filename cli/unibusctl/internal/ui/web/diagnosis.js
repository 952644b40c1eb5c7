// A user's accounts and credentials, and why their programs work or fail: connections, refusals and disconnects.
import { cmd, put, trouble, when } from "./dom.js";
import { count, el, foreign, forgetPlaces, hiddenSection, soft } from "./parts.js";
import { showGrants } from "./access.js";
import { showConnections } from "./connections.js";
import { describeIncident, noViolations, violationGaps } from "./incidents.js";
import { showTokens } from "./tokens.js";
import { showWorkloads } from "./workloads.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Access} from "./access.js" */
/** @import {Connections} from "./connections.js" */
/** @import {Coverage, Incident} from "./incidents.js" */
/** @import {Token} from "./tokens.js" */
/** @import {Workload} from "./workloads.js" */
/**
 * @typedef {{state: string, refusals: Incident[] | null, disconnects: Incident[] | null, known_since: string, logs: string,
 *   grants: Access[], tokens: Token[], workloads: Workload[] | null, connections: Connections, unlisted: number,
 *   violations: Incident[] | null, violation_coverage: Coverage | null}} Diagnosis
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
  put(violations(data));
  showGrants(data, "", top);
  showTokens(data, "", top);
  showWorkloads(data, "", top);
  showConnections(data.connections, top, { ofUser: true, unlisted: data.unlisted });
}

/** @param {Diagnosis} diagnosis */
function violations({ violations: all, violation_coverage: coverage, logs }) {
  const gaps = violationGaps(coverage);
  const elsewhere = gaps !== "" && [el("p", { class: "soft" }, gaps, logs !== "" && " This reads the servers' logs, by ssh unless the cluster is local:"), logs !== "" && cmd(logs)];
  return incidents("violations", "Permission violations", all ?? [], noViolations(coverage), elsewhere);
}

/** @param {string} id @param {string} title @param {Incident[]} all the newest first @param {string} none @param {unknown} [below] */
function incidents(id, title, all, none, below) {
  const shown = all.toSorted((a, b) => Number(a.routine ?? false) - Number(b.routine ?? false)).slice(0, maxIncidents);
  return el("section", { id, class: "part", "aria-label": title }, el("header", {}, el("h2", {}, title)),
    all.length ? el("ul", { class: "troubles" }, shown.map(i => el("li", {}, describeIncident(i)))) : el("div", { class: "nothing" }, none),
    all.length > shown.length && el("p", { class: "soft" }, `And ${count(all.length - shown.length)} more.`), below);
}
