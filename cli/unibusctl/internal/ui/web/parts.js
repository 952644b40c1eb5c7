// What the pages of the console share: tables that are searched, sorted and paged, figures, and graphs.
import * as dom from "./dom.js";
import { runsOf } from "./gaps.js";
import { sortableHeading, sortRows } from "./sorting.js";

/** @import {Order, Sorting, SortKey} from "./sorting.js" */
/** @typedef {{code: string, say: string, next?: string}} Fault */
/** @typedef {{label: string, text: string, bad: boolean}} Finding */
/** @typedef {{room: string, role: string, durable: boolean, encrypted: boolean, state?: boolean, topics?: {publish?: string[]}}} Grant */
/**
 * @typedef {{me: string, nkey: string, admin: boolean, inspects: boolean, accounts: boolean, rooms: Grant[], home?: string,
 *   viewed?: string[] | null, owned?: string[] | null}} Top
 */
/** @template T @typedef {{is: string, data?: T, fault?: Fault}} Update */
/** @template T @typedef {{title: string, cell: (row: T) => unknown, class?: string, sort?: (row: T) => SortKey}} Column */

/** @type {(tag: string, props?: object, ...children: unknown[]) => HTMLElement} */
export const el = dom.el;
/** @type {(tag: string, attributes?: object, ...children: Node[]) => SVGElement} */
const svg = dom.svg;
/**
 * Opens a dialog. It stays open if act returns true, to show what act has put into out.
 * @type {(dialog: {title: string, text?: string, fields?: unknown[], yes: string, bad?: boolean, keep?: string,
 *   act: (form: HTMLFormElement, out: HTMLElement) => Promise<boolean | void>}) => void}
 */
export const ask = /** @type {never} */ (dom.ask);

/** Characters that hide or reorder text. Line breaks, tabs and the parts of emoji are harmless. */
const invisible = /(?![\n\t\u200c]|\u200d|[\u{e0020}-\u{e007f}])[\p{Cc}\p{Cf}]/gu;
/** Foreign text, which can neither hide a part of itself nor change the direction of what is around it. @param {string} text */
export const foreign = text => el("bdi", {}, text.replace(invisible, "\ufffd"));
/** Foreign text in a fixed width, such as a subject. @param {string} text */
export const code = text => el("code", {}, foreign(text));
/** Returns a figure that stands out unless it is 0. @param {number} n */
export const failures = n => n ? el("b", { class: "failed" }, count(n)) : "0";
/** @param {string} text */
export const soft = text => el("span", { class: "soft" }, text);
/** @param {number} n */
export const count = n => n.toLocaleString("en-GB");
/** @param {number} n @param {string} noun */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
/** Rounds a rate, but never to 0. @param {number} rate */
export const perSecond = rate => count(rate > 0 && rate < 10 ? Math.max(1, Math.round(rate * 10)) / 10 : Math.round(rate));
/** @param {string | null | undefined} at @param {string} [otherwise] */
export const ago = (at, otherwise = "never") => at ? [dom.past(at), soft(" ago")] : soft(otherwise);
/** @param {string | null | undefined} at */
export const age = at => at ? dom.past(at) : soft("–");
/** Returns the time of a message to the second, with its date unless that is today. @param {string} at */
export function exactTime(at) {
  const isToday = dom.dayOf(at) === dom.dayOf(Date.now());
  return el("time", { dateTime: at, title: at }, new Date(at).toLocaleString("en-GB", { dateStyle: isToday ? undefined : "medium", timeStyle: "medium" }));
}
/** @param {HTMLFormElement} form @param {string} name */
export const valueOf = (form, name) => String(new FormData(form).get(name) ?? "").trim();

/** Returns a required list that starts with nothing selected. @param {string} name @param {Record<string, string>} options @returns {HTMLSelectElement} */
export function openChoice(name, options) {
  const select = dom.choice(name, options, "");
  select.prepend(el("option", { value: "" }, "choose…"));
  select.selectedIndex = 0;
  select.required = true;
  return select;
}

/** @type {(bytes: number) => string} */
export const sizeOf = dom.size;

/** @param {Finding} finding */
export const plate = finding => finding.label !== "" && el("span", { class: "plate " + (finding.bad ? "bad" : "warn") }, finding.label);

/** @param {string} id @param {string} label @param {() => void} onclick @param {string} [kind] */
export const button = (id, label, onclick, kind = "") => el("button", { id, type: "button", class: "btn " + kind, onclick }, label);

/** Returns a row's button that ends or removes something. @param {string} id @param {string} label @param {() => void} onclick */
export const dangerButton = (id, label, onclick) => button(id, label, onclick, "small bad");

/** @param {string} page the part of the address after #/ @param {unknown} label */
export const rowLink = (page, label) => el("a", { href: "#/" + page, data: { row: "" } }, label);

/**
 * Empties the page, and gives it a headline and a place for each section.
 * @param {HTMLElement} main
 * @param {string[]} ids
 */
export function layOut(main, ...ids) {
  main.className = "page console";
  main.replaceChildren(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, "Loading…")), ...ids.map(hiddenSection));
}

/** @param {string} id */
export const hiddenSection = id => el("div", { id, hidden: true });

/** @param {unknown} text @param {unknown[]} beside */
export const headline = (text, ...beside) => dom.put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, text), beside));

/**
 * Replaces the sections of a page by the reason why they are not known: old figures would look current.
 * @param {string} text
 * @param {Fault | undefined} fault
 * @param {string[]} ids
 */
export function unavailable(text, fault, ...ids) {
  headline(text);
  for (const id of ids.slice(1)) dom.put(hiddenSection(id));
  dom.put(el("div", { id: ids[0] }, dom.trouble(fault)));
}

/** @param {string[]} nodes @param {string} what is not known */
export const silentNodes = (nodes, what) => nodes.length > 0 && el("p", { class: "soft", role: "status" }, `${nodes.join(" and ")} did not answer: ${what}.`);

/**
 * Shows the links between the views of a page. If the keyboard was on one, pass hadFocus to put it on the current one.
 * @param {string} label
 * @param {[page: string, name: string, isCurrent: boolean][]} views
 * @param {boolean} [hadFocus]
 */
export function showTabs(label, views, hadFocus) {
  const tabs = dom.put(el("nav", { id: "tabs", class: "tabs", "aria-label": label },
    views.map(([page, name, isCurrent]) => el("a", { href: "#/" + page, "aria-current": isCurrent && "page" }, name))));
  if (hadFocus) tabs?.querySelector("[aria-current]")?.focus();
}

export const isFocusInTabs = () => Boolean(document.activeElement?.closest("#tabs"));

/** Returns the links between the pages about users. @param {string} current */
export function userTabs(current) {
  const pages = { people: "Users", fleets: "Fleets", connections: "Connections" };
  return el("nav", { id: "tabs", class: "tabs", "aria-label": "Pages about users" },
    Object.entries(pages).map(([page, name]) => el("a", { href: "#/" + page, "aria-current": page === current && "page" }, name)));
}

/**
 * Returns a table whose first column names the row.
 * @template T
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {Sorting} [sorting] makes headings clickable; the caller sorts the rows
 */
export function table(columns, rows, sorting) {
  /** @param {Column<T>} c */
  const heading = c => sorting?.columns.includes(c.title) ? sortableHeading(c, sorting) : el("th", { class: c.class, scope: "col" }, c.title || el("span", { class: "sr" }, "Actions"));
  return el("table", { class: "grid" },
    el("thead", {}, el("tr", {}, columns.map(heading))),
    el("tbody", {}, rows.map(row => el("tr", {}, columns.map((c, i) => el(i ? "td" : "th", { class: c.class, scope: i ? null : "row" }, c.cell(row)))))));
}

const rowsPerPage = 25;
/** What the person has searched for in each list, and their page and order. @type {Map<string, {search: string, page: number, order?: Order}>} */
const places = new Map();

/** Starts lists at their beginning, when they are about something else. @param {string[]} ids */
export function forgetPlaces(...ids) {
  for (const id of ids) places.delete(id);
}

/** Makes a list start at its first page when it is next drawn. @param {string} id */
export function showFirstPage(id) {
  Object.assign(places.get(id) ?? {}, { page: 0 });
}

/** Sets what a list's search field contains when the list is next drawn. @param {string} id @param {string} search */
export function setSearch(id, search) {
  const place = places.get(id);
  if (place?.search !== search) places.set(id, { ...place, search, page: 0 });
}

/**
 * Shows a section with one page of a list. A longer list gets a search field, and buttons for the other pages.
 * @template T
 * @param {{id: string, title: string, rows: T[], columns: Column<T>[], words?: (row: T) => string, empty: unknown, beside?: unknown,
 *   below?: unknown, searchLabel?: string, onsearch?: (text: string) => void}} list words are what a search looks at; without them there
 *   is no search field. With onsearch, the field is always there, and that function must draw the list again.
 */
export function showList(list) {
  const { id, title, rows, words } = list;
  const place = places.get(id) ?? { search: "", page: 0 };
  places.set(id, place);
  lists.set(id, () => showList(list));
  const sought = place.search.trim().toLowerCase();
  const found = sortRows(sought && words ? rows.filter(row => words(row).toLowerCase().includes(sought)) : rows, list.columns, place.order);
  place.page = Math.max(0, Math.min(place.page, Math.ceil(found.length / rowsPerPage) - 1));
  const first = place.page * rowsPerPage;
  const shown = found.slice(first, first + rowsPerPage);
  const label = list.searchLabel ?? "Search " + title.toLowerCase();
  /** @param {{target: HTMLInputElement}} e */
  const oninput = e => list.onsearch ? list.onsearch(e.target.value) : move(id, { search: e.target.value, page: 0 });
  const isSearchable = words && (list.onsearch || rows.length > 10 || place.search !== "");
  /** @type {Sorting} */
  const sorting = { id, columns: list.columns.filter(c => c.sort).map(c => c.title), order: place.order, onsort: order => move(id, { order, page: 0 }) };
  dom.put(el("section", { id, class: "part", "aria-label": title },
    el("header", {}, el("h2", {}, title.replace(invisible, "\ufffd")), list.beside,
      isSearchable && el("input", { id: id + "-search", type: "search", placeholder: label, "aria-label": label, autocomplete: "off", value: place.search, oninput })),
    shown.length ? table(list.columns, shown, sorting) : el("div", { class: "nothing" }, rows.length ? "Nothing matches." : list.empty),
    pager(id, { offset: first, total: found.length }, rowsPerPage, offset => move(id, { page: offset / rowsPerPage })),
    list.below));
}

/** Draws each list with its newest rows: a control that put has kept was made with older ones. @type {Map<string, () => void>} */
const lists = new Map();

/** @param {string} id @param {{search?: string, page: number, order?: Order}} to */
function move(id, to) {
  Object.assign(places.get(id) ?? {}, to);
  lists.get(id)?.();
}

/** Returns large figures with their names. @param {string} id @param {[string, unknown][]} figures */
export const tiles = (id, figures) => el("dl", { id, class: "tiles" }, figures.map(([name, value]) => el("div", {}, el("dt", {}, name), el("dd", {}, value))));

/**
 * Returns a bar that shows how much of a limit is used.
 * @param {number} used
 * @param {number} limit
 * @param {{reserved?: number, isCalm?: boolean}} [more] what is taken although it is not used yet; whether being full is no fault
 */
export function gauge(used, limit, { reserved = 0, isCalm = false } = {}) {
  /** @param {number} part */
  const percentOf = part => limit ? Math.round(100 * part / limit) : 0;
  const isHigh = !isCalm && percentOf(Math.max(used, reserved)) > 80;
  const label = percentOf(used) + " %" + (reserved ? `, ${percentOf(reserved)} % reserved` : "");
  return svg("svg", { class: "gauge" + (isHigh ? " high" : ""), role: "img", "aria-label": label },
    svg("rect", { class: "reserved", width: percentOf(reserved) + "%", height: 8 }),
    svg("rect", { width: Math.max(percentOf(used), used ? 1 : 0) + "%", height: 8 }));
}

/**
 * Returns the buttons for the other pages of a list that its server has cut.
 * @param {string} id
 * @param {{offset: number, total: number}} page
 * @param {number} size of a page
 * @param {(offset: number) => void} go
 */
export function pager(id, { offset, total }, size, go) {
  /** @param {string} name @param {number} to @param {boolean} disabled */
  const turn = (name, to, disabled) => el("button", { id: `${id}-${name.toLowerCase()}`, class: "btn", disabled, onclick: () => go(to) }, name);
  return total > size && el("div", { class: "pager" }, soft(`${count(offset + 1)} to ${count(Math.min(total, offset + size))} of ${count(total)}`),
    turn("Previous", Math.max(0, offset - size), offset === 0), turn("Next", offset + size, offset + size >= total));
}

/** @typedef {[at: number, value: number]} Point the value is NaN where there is no data */

/** @typedef {[begin: number, end: number]} Period */

/** @param {Point[]} points @returns {Period} */
export const periodOf = points => [points.at(0)?.[0] ?? 0, points.at(-1)?.[0] ?? 0];

/** @param {Period} period */
const lengthOf = ([begin, end]) => dom.lasts(end - begin);

/** @param {Point[]} points */
const peakOf = points => Math.max(0, ...runsOf(points).flat().map(p => p[1]));

/** @param {Point[]} points at least two @param {Period} period @param {string} label @param {number} [top] the value at the upper edge */
function curve(points, [begin, end], label, top = 1.1 * peakOf(points) || 1) {
  /** @param {number} at */
  const xOf = at => Math.round(600 * (at - begin) / (end - begin || 1));
  /** A line of no length draws a dot for a single reading. @param {Point[]} run */
  const lineOf = run => run.map(([at, value], i) => `${i ? "L" : "M"}${xOf(at)} ${(99 - 98 * value / top).toFixed(1)}`).join("") + "h0";
  const runs = runsOf(points);
  return svg("svg", { class: "rate", viewBox: "0 0 600 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
    svg("path", { class: "area", d: runs.map(run => `${lineOf(run)}V100H${xOf(run[0][0])}Z`).join("") }), svg("path", { d: runs.map(lineOf).join("") }));
}

/**
 * Returns how fast a counter has risen, per second. The first rate also stands at the start of its period. The rate is
 * unknown where the counter went back.
 * @param {Point[]} counts
 * @returns {Point[]}
 */
export function ratesOf(counts) {
  const rising = counts.filter(([at], i) => !i || at > counts[i - 1][0]);
  /** @type {Point[]} */
  const rates = rising.slice(1).map(([at, n], i) => [at, n < rising[i][1] ? NaN : 1000 * (n - rising[i][1]) / (at - rising[i][0])]);
  return rates.length ? [[rising[0][0], rates[0][1]], ...rates] : [];
}

/** Returns a graph that fits into a row. @param {string} title @param {Point[]} points @param {Period} [period] */
export function smallGraph(title, points, period = periodOf(points)) {
  const label = `${title} in the last ${lengthOf(period)}`;
  return points.length > 1 && el("span", { class: "trend", title: label }, curve(points, period, label));
}

/**
 * Returns the top of a y axis: a round number that is at least most, and whose half is round too.
 * @param {number} most
 * @param {number} base 1024 for sizes, otherwise 1000
 */
export function axisTop(most, base) {
  const unit = base ** Math.floor(Math.log(Math.max(most, 1)) / Math.log(base));
  const steps = [1, 10, 100].flatMap(power => [2, 4, 6, 8, 10].map(step => step * power));
  return unit * (steps.find(step => step * unit >= most) ?? base);
}

/**
 * Returns a graph with both axes, its present value and its peak.
 * @param {unknown} title
 * @param {Point[]} points
 * @param {(value: number) => string} format
 * @param {Period} [period] that of its neighbours
 */
export function graph(title, points, format, period = periodOf(points)) {
  const name = el("span", {}, title);
  if (points.length < 2) return el("section", { class: "part" }, el("h2", {}, name), el("p", { class: "soft measuring" }, "Measuring. The graph needs two readings."));
  const most = peakOf(points);
  const newest = points[points.length - 1][1];
  const summary = `now ${Number.isNaN(newest) ? "unknown" : format(newest)}, at most ${format(most)}`;
  const top = axisTop(most, format === sizeOf ? 1024 : 1000);
  return el("section", { class: "part" }, el("h2", {}, name, " ", el("small", {}, summary)),
    el("div", { class: "plot" },
      el("div", { class: "scale soft", "aria-hidden": "true" }, [top, top / 2, 0].map(value => el("span", {}, format(value)))),
      curve(points, period, `${name.textContent}: ${summary}`, top),
      el("p", { class: "axis soft" }, el("span", {}, dom.time(period[0])), el("span", {}, "the last " + lengthOf(period)), el("span", {}, dom.time(period[1])))));
}

/**
 * Shows a secret in place of the form that has made it.
 * @param {HTMLFormElement} form
 * @param {HTMLElement} out
 * @param {unknown[]} what
 */
export function reveal(form, out, ...what) {
  for (const part of form.querySelectorAll(":scope > .field, :scope > p")) part.remove();
  out.replaceChildren(el("div", {}, what));
  return true;
}
