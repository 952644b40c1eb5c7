// What needs attention beside the nodes: queues, consumers and accounts.
import { code, count, el, foreign, hiddenSection, plate, plural, rowLink } from "./parts.js";

/** @import {Finding, Update} from "./parts.js" */
/** @typedef {Finding & {subject: string, page: string, user?: string}} Item without a subject, its text is a whole sentence */
/** @typedef {{items: Item[], omitted?: number, complete: boolean, unknown: string[]}} Attention */

const maxItems = 12;
/** What each event is about. @type {Record<string, string>} */
const sources = { "queue-attention": "Queues and consumers", "account-attention": "Accounts" };
/** @type {Map<string, Attention>} */
const found = new Map();
let foreignRooms = 0;

export function reset() {
  found.clear();
  foreignRooms = 0;
}

/** Takes note of an event, and reports whether it belongs here. @param {Update<Attention & {rooms: number}>} update */
export function heard({ is, data }) {
  if (is === "foreign-rooms") foreignRooms = data?.rooms ?? foreignRooms;
  else if (is in sources) found.set(is, data ?? { items: [], complete: true, unknown: [sources[is] + " cannot be checked now."] });
  else return false;
  return true;
}

const items = () => [...found.values()].flatMap(a => a.items).sort((a, b) => Number(b.bad) - Number(a.bad));
const unknown = () => [...found.values()].flatMap(a => a.unknown);

const total = () => items().length + [...found.values()].reduce((sum, a) => sum + (a.omitted ?? 0), 0);
const isChecking = () => !Object.keys(sources).every(is => found.get(is)?.complete);

/** Returns the sentence that follows the state of the nodes in the headline. @param {number} warnings of the healthy nodes */
export function summary(warnings) {
  const n = total() + warnings;
  if (n > 0) return [" ", el("span", { class: "also" }, `${count(n)} other ${n === 1 ? "thing needs" : "things need"} attention.`)];
  return isChecking() && [" ", el("span", { class: "also checking" }, "Checking the rest…")];
}

/** @param {Item} item */
function sentence({ subject, text, page, user }) {
  if (subject) return [rowLink(page, foreign(subject)), " ", foreign(text + ".")];
  const words = user && text.startsWith(user) ? [el("b", {}, code(user)), foreign(text.slice(user.length) + ".")] : foreign(text + ".");
  return el("span", { class: "whole" }, rowLink(page, words));
}

/** @param {Item[]} all */
export const itemList = all => el("ul", {}, all.slice(0, maxItems).map(item => el("li", {}, plate(item), el("span", {}, sentence(item)))));

/**
 * Says that there is nothing to do only if everything was checked, and nothing on the page says otherwise.
 * @param {string} note about healthy nodes
 * @param {boolean} [lacksBackup]
 */
export function calm(note, lacksBackup) {
  const isChecked = !isChecking() && !unknown().length && !foreignRooms;
  return isChecked && !items().length && !lacksBackup ? note : note.replace("Nothing to do.", "The nodes need nothing.");
}

/** @param {boolean} isDown the cluster does not answer, which says it all */
export function section(isDown) {
  const all = items();
  const notes = unknown();
  if (foreignRooms) notes.push(`Not checked: the queues of ${plural(foreignRooms, "durable room")} that you are not in.`);
  if (isDown || all.length + notes.length === 0) return hiddenSection("attention");
  return el("section", { id: "attention", class: "attention" + (all.length ? " part" : ""), "aria-label": "Needs attention" },
    all.length > 0 && [el("h2", {}, "Needs attention"), itemList(all)],
    all.length > maxItems && el("p", {}, el("a", { href: "#/" + all[maxItems].page.split("/")[0] }, `${count(total() - maxItems)} more`)),
    notes.map(note => el("p", { class: "soft" }, note)));
}
