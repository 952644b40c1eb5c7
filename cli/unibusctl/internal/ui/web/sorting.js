// Sorts tables by a column that the user selects.
import * as dom from "./dom.js";

/**
 * @typedef {{column: string, descending: boolean}} Order column is a title
 * @typedef {{id: string, columns: string[], order: Order | undefined, onsort: (order: Order | undefined) => void}} Sorting
 * @typedef {string | number | null | undefined} SortKey
 */

/** @type {(tag: string, props?: object, ...children: unknown[]) => HTMLElement} */
const el = dom.el;
/** Puts worker-9 before worker-10. */
const collator = new Intl.Collator("en", { numeric: true });

/** Returns the sort key of a time. @param {string | null | undefined} at */
export const byTime = at => at ? Date.parse(at) : null;
/** Returns the sort key of a time that is shown as an age. @param {string | null | undefined} at */
export const byAge = at => at ? -Date.parse(at) : null;

/**
 * Returns the rows in the given order. Rows without a value come last in both directions.
 * @template T
 * @param {T[]} rows
 * @param {{title: string, sort?: (row: T) => SortKey}[]} columns
 * @param {Order | undefined} order
 */
export function sortRows(rows, columns, order) {
  const keyOf = columns.find(c => c.title === order?.column)?.sort;
  if (!order || !keyOf) return rows;
  const sign = order.descending ? -1 : 1;
  return rows.map(row => ({ row, key: keyOf(row) ?? "" })).sort(({ key: a }, { key: b }) => {
    if (a === "" || b === "") return Number(a === "") - Number(b === "");
    return sign * (typeof a === "number" && typeof b === "number" ? a - b : collator.compare(String(a), String(b)));
  }).map(({ row }) => row);
}

/**
 * Returns a column heading that switches between ascending, descending and the table's own order.
 * @param {{title: string, class?: string}} column
 * @param {Sorting} sorting
 */
export function sortableHeading({ title, class: className }, { id, order, onsort }) {
  const direction = order?.column === title && (order.descending ? "descending" : "ascending");
  const onclick = () => onsort(direction === "descending" ? undefined : { column: title, descending: direction === "ascending" });
  return el("th", { class: className, scope: "col", "aria-sort": direction },
    el("button", { id: `${id}-by-${title.toLowerCase().replace(/\W+/g, "-")}`, type: "button", class: "sort", onclick }, title));
}
