// The topic permissions of a membership, in lists and forms.
import { el, field } from "./dom.js";

/** @typedef {{subscribe?: string[], publish?: string[]}} Topics */

/**
 * Returns the patterns of a limited membership as a sentence.
 * @param {Topics} topics
 * @returns {string}
 */
export function describeTopics(topics) {
  const list = (/** @type {string[] | undefined} */ patterns) => patterns?.length ? patterns.join(", ") : "nothing";
  return `may read ${list(topics.subscribe)} and publish ${list(topics.publish)}`;
}

/**
 * Returns the form fields for a member's topics.
 * @param {Topics} [topics] the present limits, if any
 * @returns {HTMLElement[]}
 */
export function topicFields(topics) {
  const input = (/** @type {keyof Topics} */ name, /** @type {string} */ example) =>
    el("input", { name, value: topics?.[name]?.join(" ") ?? "", placeholder: "none, or such as " + example, autocomplete: "off", spellcheck: false });
  const patterns = [field("May subscribe to", input("subscribe", "cmd.{handle}.> cmd.all.>")),
    field("May publish on", input("publish", "status.{handle}.>"))];
  const show = () => { for (const one of patterns) one.hidden = which.value === "all"; };
  const which = el("select", { name: "topics", onchange: show },
    el("option", { value: "all", selected: !topics }, "all"), el("option", { value: "some", selected: !!topics }, "only some"));
  show();
  return [field("Topics", which), ...patterns];
}

/**
 * Reads the fields of topicFields. A form without them changes nothing.
 * @param {HTMLFormElement} form
 * @param {Topics} [before] the limits that the form began with; only those are lifted
 * @returns {{topics?: Topics, all_topics?: boolean}}
 */
export function readTopics(form, before) {
  const data = new FormData(form);
  const patterns = (/** @type {string} */ name) => String(data.get(name)).split(/[\s,]+/).filter(Boolean);
  if (data.get("topics") === "some") return { topics: { subscribe: patterns("subscribe"), publish: patterns("publish") } };
  return data.get("topics") === "all" && before ? { all_topics: true } : {};
}
