// The messages per second that users publish, and where.
import { withGaps } from "./gaps.js";
import { el, graph, perSecond, table } from "./parts.js";

/** @typedef {{points: {at: number, rate: number}[] | null, sources: {name: string, rate: number}[] | null}} Rates */

/** See rateInterval in rates.go. */
const rateInterval = 10e3;

/** Returns two parts of the overview. @param {Rates} rates */
export function rateParts({ points, sources }) {
  return [
    graph("Messages per second", withGaps((points ?? []).map(p => [p.at, p.rate]), rateInterval), perSecond),
    el("section", { id: "rates", class: "part" }, el("h2", {}, "Where they go ", el("small", {}, "in the last 10s")),
      sources ? table([{ title: "Published in", cell: s => s.name }, { title: "Per second", class: "n", cell: s => perSecond(s.rate) }], sources) :
        el("p", { class: "soft" }, "No node has reported a rate yet.")),
  ];
}
