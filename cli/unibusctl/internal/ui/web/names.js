// Finds accounts, streams and users by name, for the search page and the "Jump to" box.
import { put, trouble } from "./dom.js";
import { act } from "./call.js";
import { el, foreign, forgetPlaces, hiddenSection, rowLink, showList } from "./parts.js";
import { kindOf, streamPage } from "./streams.js";

/** @import {Fault} from "./parts.js" */
/**
 * @typedef {{kind: string, name: string, account?: string, machine?: boolean, state?: string}} Item
 * @typedef {[name: string, kind: string, href: string]} Place
 */

const id = "named";
/** @type {Place[]} */
let known = [];
/** @type {Fault | undefined} */
let fault;
/** @type {Promise<void> | undefined} */
let loading;
/** The words on the search page. */
let sought = "";

/** @param {Item} item @returns {Place} */
function placeOf({ kind, name, account = "", machine, state = "active" }) {
  if (kind === "stream") return [`${account}/${name}`, kindOf({ name, memory: false }), "#/" + streamPage(account, name)];
  if (kind === "account") return [name, kind, "#/accounts/" + name];
  return [name, (machine ? "machine user" : kind) + (state === "active" ? "" : ", " + state), "#/people/" + name];
}

/** Returns the names from the last call of load. */
export const places = () => known;

/** Forgets the names, and reads the current ones. It never rejects. */
export function load() {
  known = [];
  loading ??= act("names").then(items => {
    known = items.map(placeOf);
    fault = undefined;
  }, why => {
    known = [];
    fault = why;
  }).finally(() => { loading = undefined; });
  return loading;
}

/** Returns the places whose name contains all the words, each once, and exact matches first. @param {Place[]} all @param {string} text */
export function matching(all, text) {
  const words = text.trim().toLowerCase().split(/\s+/);
  const found = all.filter(([name]) => words.every(word => name.toLowerCase().includes(word)));
  /** @param {Place} place */
  const isExact = ([name]) => `/${name.toLowerCase()}`.endsWith("/" + words.join(" "));
  return [...new Map(found.map(place => [place[2], place])).values()].sort((a, b) => Number(isExact(b)) - Number(isExact(a)));
}

/** Lists the matches on the search page. @param {string} words empty: hide the list */
export async function search(words) {
  sought = words;
  forgetPlaces(id);
  put(hiddenSection(id));
  if (words) await load();
  if (words === sought) draw();
}

/** Repeats the last search, whose matches may be outdated. */
export const searchAgain = () => search(sought);

/** Fills the search page's section with the matches of the last search. */
function draw() {
  const rows = sought ? matching(known, sought) : [];
  if (sought && fault) put(el("div", { id }, el("p", {}, "Couldn't search accounts, streams and users."), trouble(fault)));
  else if (!rows.length) put(hiddenSection(id));
  else showList({
    id, title: "Accounts, streams and users", rows, empty: "",
    columns: [
      { title: "Name", class: "name", cell: ([name, , href]) => rowLink(href.slice("#/".length), foreign(name)), sort: ([name]) => name },
      { title: "Kind", cell: ([, kind]) => kind, sort: ([, kind]) => kind },
    ],
  });
}
