// An account's entries in the audit log, as its owners see them.
import { cmd, when } from "./dom.js";
import { count, el, exactTime, foreign, showList } from "./parts.js";
import { remark } from "./rights.js";

/**
 * @typedef {{at: string, first: string, times: number, is: string, words: string[], why: string}} Entry see auditEvent in audit.go
 * @typedef {{events: Entry[], cut: boolean}} Audit
 */

/** @param {Entry} entry */
const describe = ({ words, times, first, why }) => [
  words.map((word, i) => i % 2 ? el("b", {}, foreign(word)) : word), times > 1 && ` ${count(times)} times since ${when(first)}`, why && remark(why),
];

/** @param {Audit} audit @param {string} account */
export function showAudit({ events, cut }, account) {
  showList({
    id: "audit", title: "Audit log", rows: events, words: e => `${e.words.join("")} ${e.why}`,
    beside: el("span", { class: "soft" }, "since you became an owner"), empty: "Nothing has been recorded yet.",
    below: cut && [el("p", { class: "soft" }, "These are only the newest entries. For older ones, run:"), cmd(`unibusctl audit list --account ${account} --since 90d`)],
    columns: [
      { title: "Time", sort: e => Date.parse(e.at), cell: e => exactTime(e.at) },
      { title: "What happened", class: "text fill", cell: describe },
    ],
  });
}
