// The form fields for how long access or a login token lasts.
import { field, when } from "./dom.js";
import { el } from "./parts.js";

/** @typedef {{for?: number, permanent?: boolean, until?: string}} Expiry see expiryForm in actions.go; empty: unchanged */

/** Each value is a number of hours, 0 for no expiry, or "date". */
const choices = [["1", "for an hour"], ["8", "for 8 hours"], ["24", "for a day"], ["168", "for a week"], ["720", "for 30 days"],
  ["date", "until a date…"], ["0", "with no expiry"]];
const tokenLifetimes = [["24", "in a day"], ["2160", "in 90 days"], ["8760", "in a year"], ["0", "never"]];

/** Returns the field "hours", for a new token's lifetime. @param {string} label */
export const lifetimeField = label =>
  field(label, el("select", { name: "hours" }, tokenLifetimes.map(([value, text]) => el("option", { value, selected: value === "2160" }, text))));

/** @param {string} hours the value of a lifetimeField */
export const lifetime = hours => ({ for: Number(hours), permanent: hours === "0" });

/** Says when a new token stops working. @param {{expires_at: string | null, ends_at?: string}} token */
export function describeEnd(token) {
  const end = token.ends_at ?? token.expires_at;
  return end ? `It expires ${when(end)}, and isn't renewed automatically.` : "It never expires.";
}

/**
 * Returns the field, and a function that reads it.
 * @param {string} label
 * @param {string} [emptyChoice] the text of a first choice that sets nothing; without one, access has no expiry at first
 */
export function expiryField(label, emptyChoice) {
  const options = emptyChoice ? [["", emptyChoice], ...choices] : choices;
  const select = /** @type {HTMLSelectElement} */ (el("select", { name: "hours" }, options.map(([value, text]) => el("option", { value }, text))));
  select.value = emptyChoice ? "" : "0";

  const date = /** @type {HTMLInputElement} */ (el("input", { name: "until", type: "datetime-local" }));
  const dateField = field("Until, in your time zone", date);
  const showDate = () => {
    date.required = select.value === "date";
    dateField.hidden = !date.required;
  };
  select.addEventListener("change", showDate);
  showDate();

  /** @returns {Expiry} */
  function read() {
    if (select.value === "date") return date.value ? { until: new Date(date.value).toISOString() } : {};
    return { for: Number(select.value), permanent: select.value === "0" };
  }

  /** Returns what a preview shows while the date is missing, or else false. */
  const askForDate = () => date.required && !date.value && el("p", { class: "whole-row" }, "Enter a date and time to see the result.");
  return { element: el("div", { class: "pair" }, field(label, select), dateField), select, read, askForDate };
}
