// What an account shares with other accounts, and what they share with it.
import { put } from "./dom.js";
import { el, hiddenSection, rowLink, showList } from "./parts.js";
import { labelled, remark } from "./rights.js";

/** @import {Top} from "./parts.js" */
/**
 * @typedef {{from: string, to: string, kind: string, subject?: string, as?: string, stream?: string, consumer?: string,
 *   missing_on: string[] | null, warnings?: string[]}} Share
 */

/** @param {Share} share */
function contentOf(share) {
  const groups = [{ label: share.kind, values: [share.subject ?? `${share.stream}/${share.consumer}`] }];
  if (share.as) groups.push({ label: `in ${share.to} as`, values: [share.as] });
  return [labelled(groups), share.warnings?.map(text => remark(text, true))];
}

/** @param {Share[]} shares @param {string} account @param {Top} top */
export function showShares(shares, account, top) {
  if (!shares.length) return put(hiddenSection("shares"));
  /** @param {string} other */
  const link = other => top.inspects ? rowLink("accounts/" + other, other) : other;
  showList({
    id: "shares", title: "Shares", rows: shares, empty: "", words: s => [s.from, s.to, s.kind, s.subject, s.as, s.stream, s.consumer].join(" "),
    columns: [
      { title: "With", class: "handle", sort: s => s.from === account ? s.to : s.from, cell: s => [s.from === account ? ["exported to ", link(s.to)] : ["imported from ", link(s.from)], " ",
        Boolean(s.missing_on?.length) && el("span", { class: "plate warn" }, "not on " + s.missing_on?.join(" "))] },
      { title: "What", class: "text fill", cell: contentOf },
    ],
  });
}
