// A user's access to an account or room over time, before and after a change.
import { sentence, when } from "./dom.js";
import { el, foreign } from "./parts.js";
import { pinnedWarning, side } from "./preview.js";
import { remark, showEffect } from "./rights.js";
import { describeTopics } from "./topics.js";

/** @import {Fault} from "./parts.js" */
/** @import {Rights} from "./rights.js" */
/** @import {Topics} from "./topics.js" */
/**
 * @typedef {{from?: string, expires_at?: string, by_group?: boolean, described?: Rights, max_connections?: number, role?: string,
 *   topics?: Topics, through?: string, invited?: boolean}} Period see periodView in access_preview.go
 * @typedef {{before: Period[], after: Period[], changes_later_from?: string, ends_earlier_at?: string, warnings: string[]}} Comparison
 */

/** @param {string} time @param {string} name @param {unknown[]} details */
const showPeriod = (time, name, ...details) => el("div", { class: "period" }, el("p", {}, time + ": ", el("b", {}, foreign(name))), details);

/** @param {Period} period */
function conditionsOf(period) {
  const conditions = [
    period.topics && describeTopics(period.topics), period.max_connections && `at most ${period.max_connections} connections`,
    period.by_group && "while in their single sign-on group", period.through && "while in room " + period.through, period.invited && "once they accept",
  ].filter(Boolean);
  return conditions.length > 0 && remark(sentence(conditions.join("; ")));
}

/** @param {Period} period */
const nameOf = ({ role, described }) => role ?? described?.name ?? "";

/** @param {Period} period */
function timeOf({ from, expires_at: end }) {
  if (from) return end ? `Then, until ${when(end)}` : "Then, with no expiry";
  return end ? "Until " + when(end) : "With no expiry";
}

/** Shows each period, and the times without access between and after them. @param {Period[]} periods */
export function showPeriods(periods) {
  if (!periods.length) return el("p", {}, "No access");
  const shown = periods.map((period, i) => {
    const previousEnd = periods[i - 1]?.expires_at;
    const followsGap = period.from && (!previousEnd || Date.parse(period.from) > Date.parse(previousEnd));
    return [followsGap && showPeriod("Until " + when(period.from), "no access"),
      showPeriod(timeOf(period), nameOf(period), conditionsOf(period), period.described && showEffect(period.described))];
  });
  return [shown, periods.at(-1)?.expires_at && showPeriod("Then", "no access")];
}

/** @param {Comparison} comparison */
export const showComparison = ({ before, after, changes_later_from: laterFrom, ends_earlier_at: end, warnings }) => [
  end && pinnedWarning(`all of this access lasts only until ${when(end)}, and the current access doesn't return afterwards.` +
    (after[0].described ? " Their login tokens and workload logins for the account then end permanently." : "")),
  warnings.map(pinnedWarning),
  laterFrom && pinnedWarning(`this also changes the permissions that apply after the current ones expire (${when(laterFrom)}).`),
  side("Before", showPeriods(before)), side("After", showPeriods(after)),
];

/** Says why there is no preview. Unless the input is at fault, saving may still work, so it warns. @param {Fault} fault */
export function showFault(fault) {
  if (["invalid", "not_found", "conflict", "forbidden"].includes(fault.code)) return el("p", { class: "remark warn whole-row" }, foreign(sentence(fault.say)));
  return pinnedWarning(`there is no preview. ${sentence(fault.say)}`);
}
