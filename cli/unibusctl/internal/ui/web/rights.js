// The rights of a grant: one preset or pattern a line.
import { code, el, foreign } from "./parts.js";

/** @typedef {{summary: string, groups: {label: string, values: string[]}[] | null, warnings: string[] | null}} Rights */

/** Returns a remark below a cell's content. @param {string} text @param {boolean} [isWarning] */
export const remark = (text, isWarning) => el("span", { class: "remark" + (isWarning ? " warn" : "") }, isWarning && el("b", {}, "Warning: "), foreign(text));

/** Returns labels with their values in a fixed width. @param {{label: string, values: string[]}[]} groups */
export const labelled = groups => el("dl", { class: "rights" }, groups.map(g => el("div", {}, el("dt", {}, g.label), el("dd", {}, g.values.map(code)))));

/** @param {Rights} rights */
export const showRights = ({ summary, groups, warnings }) => [groups?.length ? labelled(groups) : summary, warnings?.map(text => remark(text, true))];
