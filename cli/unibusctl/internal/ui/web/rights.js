// The rights of a grant: one preset or pattern a line.
import { code, el, foreign } from "./parts.js";

/**
 * @typedef {{publish: string, subscribe: string, streams: string}} Effect
 * @typedef {{name: string, summary: string, groups: {label: string, values: string[]}[] | null, effective: Effect, warnings: string[] | null}} Rights
 */

/** Returns a remark below a cell's content. @param {string} text @param {boolean} [isWarning] */
export const remark = (text, isWarning) => el("span", { class: "remark" + (isWarning ? " warn" : "") }, isWarning && el("b", {}, "Warning: "), foreign(text));

/** Returns labels with their values in a fixed width. @param {{label: string, values: string[]}[]} groups */
export const labelled = groups => el("dl", { class: "rights" }, groups.map(g => el("div", {}, el("dt", {}, g.label), el("dd", {}, g.values.map(code)))));

/** @param {Effect} effect */
const partsOf = effect => [["Publish", effect.publish], ["Subscribe", effect.subscribe], ["Streams", effect.streams]];

/** Shows permissions as they were given, followed by what they allow. @param {Rights} rights */
export const showRights = ({ summary, groups, effective, warnings }) => [
  groups?.length ? labelled(groups) : [summary, " "], remark(partsOf(effective).map(([name, text]) => `${name}: ${text}.`).join(" ")), warnings?.map(text => remark(text, true)),
];

/** Shows only what permissions allow. @param {Rights} rights */
export const showEffect = ({ effective, warnings }) => [
  el("dl", { class: "effect" }, partsOf(effective).map(([name, text]) => el("div", {}, el("dt", {}, name), el("dd", {}, foreign(text))))), warnings?.map(text => remark(text, true)),
];
