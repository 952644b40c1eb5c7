// What needs attention beside the nodes: queues, consumers and accounts.
import { count, el, foreign, hiddenSection, plate, plural, rowLink } from "./parts.js";

/** @import {Finding, Update} from "./parts.js" */
/** @typedef {{items: (Finding & {subject: string, page: string})[], complete: boolean, unknown: string[]}} Attention */

const maxItems = 8;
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

/** Returns the sentence that follows the state of the nodes in the headline. @param {number} warnings of the healthy nodes */
export function summary(warnings) {
  const n = items().length + warnings;
  return n > 0 && [" ", el("span", { class: "also" }, `${count(n)} other ${n === 1 ? "thing needs" : "things need"} attention.`)];
}

/**
 * Says that there is nothing to do only if everything was checked, and nothing on the page says otherwise.
 * @param {string} note about healthy nodes
 * @param {boolean} [lacksBackup]
 */
export function calm(note, lacksBackup) {
  const isChecked = Object.keys(sources).every(is => found.get(is)?.complete) && !unknown().length && !foreignRooms;
  return isChecked && !items().length && !lacksBackup ? note : note.replace("Nothing to do.", "The nodes need nothing.");
}

/** @param {boolean} isDown the cluster does not answer, which says it all */
export function section(isDown) {
  const all = items();
  const notes = unknown();
  if (foreignRooms) notes.push(`Not checked: the queues of ${plural(foreignRooms, "durable room")} that you are not in.`);
  if (isDown || all.length + notes.length === 0) return hiddenSection("attention");
  return el("section", { id: "attention", class: "attention" + (all.length ? " part" : ""), "aria-label": "Needs attention" },
    all.length > 0 && [el("h2", {}, "Needs attention"),
      el("ul", {}, all.slice(0, maxItems).map(item => el("li", {}, plate(item), el("span", {}, rowLink(item.page, foreign(item.subject)), " ", foreign(item.text + ".")))))],
    all.length > maxItems && el("p", {}, el("a", { href: "#/" + all[maxItems].page.split("/")[0] }, `${count(all.length - maxItems)} more`)),
    notes.map(note => el("p", { class: "soft" }, note)));
}
