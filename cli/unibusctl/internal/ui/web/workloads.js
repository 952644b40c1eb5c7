// Workload logins, with which pods and CI jobs connect, and the issuers of their tokens.
import { put, trouble } from "./dom.js";
import { ago, ask, code, count, dangerButton, el, hiddenSection, showList, soft } from "./parts.js";
import { ownerColumn } from "./access.js";
import { change } from "./consequences.js";
import { describeUse } from "./in_use.js";
import { fixedPreview } from "./preview.js";
import { labelled, remark } from "./rights.js";
import { mayManage } from "./standing.js";

/** @import {Access} from "./access.js" */
/** @import {Column, Top, Update} from "./parts.js" */
/**
 * @typedef {{id: string, name: string, nkey: string, handle: string, app_account: string, issuer: string, audience: string,
 *   claims: {name: string, value: string}[] | null, ended?: string}} Workload
 * @typedef {{name: string, url: string, pasted: boolean, keys?: unknown[], workload_logins: number, fetched_at?: string,
 *   fetch_error?: string}} Issuer
 */

/** @param {Workload} login */
const ruleOf = login => labelled([
  { label: "issuer", values: [login.issuer] },
  { label: "audience", values: [login.audience] },
  { label: "claims", values: (login.claims ?? []).map(c => `${c.name}=${c.value}`).filter(text => text !== "sub=unibus:any") }, // see bus.WorkloadRule.StoredClaims
]);

/** @param {{workloads: Workload[] | null, grants: Access[]}} page @param {string} account the one whose page is shown, if any @param {Top} top */
export function showWorkloads({ workloads: logins, grants }, account, top) {
  if (!logins?.length) return put(hiddenSection("workloads"));
  const owner = ownerColumn(account, top, grants);
  /** @type {Column<Workload>[]} */
  const columns = [
    { ...owner, cell: w => [owner.cell(w), " ", soft(w.name), " ", w.ended && el("span", { class: "plate" }, w.ended.replaceAll("_", " "))] },
    { title: "A token must have", class: "text fill", cell: ruleOf },
  ];
  if (mayManage(top, account)) columns.push({ title: "", class: "acts", cell: w => !w.ended && dangerButton("revoke-" + w.id, "Revoke", () => revoke(w)) });
  showList({ id: "workloads", title: "Workload logins", rows: logins, columns, empty: "", words: w => `${w.handle} ${w.name} ${w.issuer} ${w.claims?.map(c => c.value)}` });
}

/** @param {Workload} login */
function revoke(login) {
  ask({
    title: `Revoke the workload login ${login.name} of ${login.handle}?`, text: "This closes its connections, and permanently rejects tokens issued before now.",
    fields: [fixedPreview(() => describeUse(login, "will be closed", c => c.workload_login === login.name))],
    yes: "Revoke", keep: "Keep", bad: true, act: (_, out) => change(out, "unworkload", { user: login.nkey, id: login.name }),
  });
}

/** @param {Issuer} issuer */
function keysOf({ keys, pasted, fetched_at: fetchedAt }) {
  return [count(keys?.length ?? 0), soft(pasted ? ", pasted" : ", fetched "), !pasted && ago(fetchedAt, keys?.length ? "earlier" : "never")];
}

/** @param {Update<Issuer[]>} update */
export function showIssuers({ data: issuers, fault }) {
  if (fault) return put(el("div", { id: "issuers" }, el("p", {}, "The issuers of workload logins are not available."), trouble(fault)));
  if (!issuers?.length) return put(hiddenSection("issuers"));
  showList({
    id: "issuers", title: "Issuers of workload logins", rows: issuers, empty: "", words: i => `${i.name} ${i.url}`,
    columns: [
      { title: "Issuer", class: "handle", sort: i => i.name, cell: i => [i.name, " ", i.fetch_error && el("span", { class: "plate warn" }, "fetch failed")] },
      { title: "URL", class: "text", sort: i => i.url, cell: i => [code(i.url), i.fetch_error && remark(i.fetch_error, true)] },
      { title: "Keys", class: "wide", cell: keysOf },
      { title: "Logins", class: "n wide", sort: i => i.workload_logins, cell: i => count(i.workload_logins) },
    ],
  });
}
