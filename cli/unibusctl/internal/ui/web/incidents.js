// Rejected logins, disconnects and permission violations, of one user or of a whole account.
import { cmd, sentence, when } from "./dom.js";
import { code, count, el, foreign, rowLink, showList, soft } from "./parts.js";

/** @import {Column, Top} from "./parts.js" */
/**
 * @typedef {{kind: string, handle?: string, summary: string, advice?: string, next?: string, count: number, first: string, last: string,
 *   app_account?: string, token_id?: string, node: string, address: string, client?: string, subject?: string, unverified?: boolean,
 *   routine?: boolean, recovered?: boolean}} Incident
 * @typedef {{since?: string, missing: string[] | null}} Coverage of permission violations
 * @typedef {{events: Incident[] | null, total: number, known_since: string, violation_coverage?: Coverage}} Events
 */

export const sections = ["refusals", "violations", "disconnects"];

/** @param {Incident} i */
const circumstances = i => [
  i.count > 1 ? `${count(i.count)} times since ${when(i.first)}, last at ${when(i.last)}` : when(i.last), i.app_account && "account " + i.app_account,
  i.token_id && "token " + i.token_id, i.node && "on " + i.node, i.address && "from " + i.address, i.client && "client " + i.client,
].filter(Boolean).join(" · ");

/** Returns what happened, when and where, and what to do about it. @param {Incident} i */
export function describeIncident(i) {
  const isOpen = !i.routine && !i.recovered;
  return [
    el("p", {}, el(i.routine ? "span" : "b", { class: isOpen ? "failed" : null }, foreign(sentence(i.summary))), " ",
      i.recovered && !i.routine && el("span", { class: "plate" }, "has connected since then")),
    i.subject && el("p", {}, "Subject: ", code(i.subject)),
    el("p", { class: "soft" }, foreign(circumstances(i)), i.unverified && ". The client has not proven that it is this user."),
    !i.routine && i.advice && el("p", {}, foreign(i.advice)), isOpen && i.next && cmd(i.next),
  ];
}

/** Says why there may be permission violations that aren't listed, or returns "". @param {Coverage | null | undefined} coverage */
export function violationGaps(coverage) {
  if (!coverage) return "The node that answered runs an older release, which doesn't report them.";
  return coverage.missing?.length ? `Those on ${coverage.missing.join(" and ")} are unknown, because the server's log can't be read there.` : "";
}

/** Returns the text for an empty list of permission violations. @param {Coverage | null | undefined} coverage */
export const noViolations = coverage => coverage?.since && !violationGaps(coverage) ? `None since ${when(coverage.since)}.` : "None is known.";

/** Fills the sections of an account's Problems tab. @param {Events} list @param {Top} top */
export function showIncidents({ events, total, known_since: since, violation_coverage: coverage }, top) {
  const all = events ?? [];
  /** @type {Column<Incident>[]} */
  const columns = [
    { title: "User", class: "handle", sort: i => i.handle, cell: i => !i.handle ? soft("unknown") : top.inspects ? rowLink("people/" + i.handle, i.handle) : i.handle },
    { title: "What happened", class: "text fill incident", cell: describeIncident },
  ];
  const cut = total > all.length && el("p", { class: "soft" }, `This tab has only the newest ${count(all.length)} of ${count(total)} events.`);

  /** @param {string} id @param {string} title @param {Incident[]} rows @param {string} empty @param {string} [gaps] */
  const show = (id, title, rows, empty, gaps) => showList({
    id, title, rows, columns, empty: cut ? "None among the newest events." : empty, below: [gaps && el("p", { class: "soft" }, gaps), cut],
    words: i => [i.handle, i.summary, i.token_id, i.client, i.subject].join(" "),
  });
  const none = `None since ${when(since)}.`;
  show("refusals", "Rejected logins", all.filter(i => i.kind === "refusal"), none);
  show("violations", "Permission violations", all.filter(i => i.kind === "violation"), noViolations(coverage), violationGaps(coverage));
  show("disconnects", "Disconnects and missing replies", all.filter(i => i.kind !== "refusal" && i.kind !== "violation"), none);
}
