// What fires now, above every page: the worst first, since when, and who has it.
import { $, $$, el, put, ask, past, trouble, when, lasts } from "./dom.js";
import { act } from "./call.js";
import { here } from "./here.js";
import { anchor } from "./text.js";

// On a small laptop the banner keeps to three rows, so that the conversation has room.
const low = matchMedia("(min-width: 761px) and (max-height: 760px)");
low.onchange = () => draw();
const mostRows = () => low.matches ? 3 : 8;
const plates = ["Critical", "Warning", "Info"];
const looks = ["plate bad", "plate warn", "plate"];

let groups = [], known = false, hidden = false, all = false;
let staleSince = 0;        // since when the cluster does not answer; 0: it does
let firing = new Set();    // rooms and IDs of the alerts that fire
const opened = new Set();  // groups of which the person sees all alerts
const failed = new Map();  // why an action has failed

const may = (g, verb) => g.verbs?.includes(verb);
const nameOf = g => g.room + " " + g.id;

export function heard(e) {
  if (e.is === "top" && e.data && e.data.stale !== !!staleSince) { staleSince = e.data.stale ? Date.now() : 0; draw(); }
  if (e.is !== "fires" || !e.data) return;
  const before = new Set(groups.map(nameOf));
  if (e.data.groups.some(g => g.rank === 0 && g.waiting && !before.has(nameOf(g)))) hidden = false;
  groups = e.data.groups;
  known = e.data.known;
  firing = new Set(groups.flatMap(g => g.alarms.map(a => g.room + " " + a.id)));
  draw();
  for (const box of $$(".alert")) still(box);
}

// These are for the title and the icon of the tab.
export const worst = () => groups.some(g => g.rank === 0 && g.waiting) ? "bad" : groups.some(g => g.waiting) ? "warn" : "";
export const count = () => groups.reduce((n, g) => n + g.n, 0);

const plural = (n, what) => `${n} ${what}${n === 1 ? "" : "s"}`;

// fold leaves only the first line, where there is no space for more.
export function fold(yes) { if (yes !== hidden) { hidden = yes; draw(); } }

function draw() {
  const n = count(), waiting = groups.reduce((n, g) => n + g.waiting, 0);
  const quiet = groups.some(g => g.snoozed) ? "none unacknowledged" : "acknowledged";
  const says = plural(n, "alert") + " firing, " + (waiting === 0 ? quiet : waiting === n ? "unacknowledged" : `${waiting} unacknowledged`);
  const rows = all ? groups : groups.slice(0, mostRows()), left = groups.length - mostRows();
  put(el("section", { id: "fires", class: "fires " + worst(), hidden: !groups.length, "aria-label": "Firing alerts" },
    el("header", {}, el("h2", {}, el("span", { role: "status" }, says)),
      staleSince > 0 ? el("b", { class: "stale", role: "status" }, `Stale since ${when(staleSince)}: the cluster does not answer.`)
        : !known && el("small", {}, "Some rooms are still being read."),
      !hidden && left > 0 && el("button", { id: "fires-all", class: "btn add", onclick: () => { all = !all; draw(); } }, all ? "Show fewer" : `Show ${left} more`),
      el("button", { id: "fold", class: "btn add", "aria-expanded": String(!hidden), onclick: () => { hidden = !hidden; draw(); } }, hidden ? "Show" : "Hide")),
    !hidden && el("ul", {}, rows.map(row))));
}

function has(g) {
  const by = [g.by && "acknowledged by " + g.by.join(", "), g.snoozed && "snoozed by " + g.snoozed.join(", ")].filter(Boolean).join(", ");
  if (!by) return "Unacknowledged";
  if (g.waiting) return `${g.n - g.waiting} ${by}`;
  return by[0].toUpperCase() + by.slice(1) + (new Date(g.quiet) > Date.now() ? " until " + when(g.quiet) : "");
}

function row(g) {
  const id = nameOf(g), open = opened.has(id);
  const title = [g.says, g.where, g.name].filter(Boolean).join("\n");
  return el("li", {}, el("span", { class: looks[g.rank] }, plates[g.rank]),
    el("button", { id: "group-" + id, class: "what", title, "aria-expanded": String(open), onclick: () => { open ? opened.delete(id) : opened.add(id); draw(); } },
      el("b", {}, el("bdi", {}, g.says)), " ", el("small", {}, g.n > 1 && el("b", {}, g.n + " alerts "), g.where && [el("bdi", { class: "where" }, g.where), " "],
        g.says !== g.name && [el("bdi", {}, g.name), " "], "in " + g.room)),
    el("span", { class: "since" }, el("time", { dateTime: g.since }, "since " + when(g.since)), g.links && el("span", { class: "wide" }, " ", link(g.links[0], true))),
    el("span", { class: "has" + (g.waiting ? "" : " soft") + (has(g).includes(" (via ") ? " relayed" : "") }, has(g)),
    g.waiting > 0 && button(g, "ack", "Acknowledge"),
    failed.has(id) && trouble(failed.get(id)),
    open && el("div", { class: "more-about" }, actions(g),
      el("p", {}, "Last seen ", past(g.heard), " ago. ", el("a", { href: `#/rooms/${g.room}/${g.seq}` }, "See it in " + g.room)), details(g)));
}

const actions = g => g.verbs && el("p", { class: "actions" },
  g.waiting > 0 && button(g, "snooze", "Snooze for 1 h"),
  g.snoozed && !g.waiting && button(g, "ack", "Acknowledge"),
  (g.by || g.snoozed) && button(g, "unack", g.by ? "Unacknowledge" : "End snooze"),
  may(g, "resolve") && el("button", { id: "resolve-" + nameOf(g), class: "btn", data: { which: g.which }, onclick: () => ask({
    title: `Resolve ${g.n > 1 ? g.n + " alerts" : "this alert"}?`, yes: "Resolve", text: "This stops the paging for everyone, and can't be undone. If the monitoring system reports an alert again, it reopens.",
    act: async () => { await act("alert", { room: g.room, verb: "resolve", which: g.which }); },
  }) }, "Resolve"));

// The selection is an attribute too, so that put replaces a button whose alerts have changed.
// The second click of a double one is ignored: by then another alert has moved under the pointer.
const button = (g, verb, label, which = g.which, look = "btn") => may(g, verb) && el("button", {
  id: `${verb}-${g.room} ${which.split("_")[1]}`, class: look, data: { which }, onclick: e => e.detail > 1 || respond(e.target, g, verb, which),
}, label);

async function respond(pressed, g, verb, which) {
  pressed.disabled = true;
  failed.delete(nameOf(g));
  try { await act("alert", { room: g.room, verb, which }); } catch (fault) { failed.set(nameOf(g), fault); draw(); }
}

// link shows where an address leads, without its query, which can fill a screen.
function link(address, isShort) {
  let url;
  try { url = new URL(address); } catch { return address; }
  const path = url.pathname.replace(/\/$/, "");
  return anchor(address, isShort ? url.hostname : url.host + (path.length > 40 ? "/…" + path.slice(-38) : path));
}

// details shows the description and the links of a group, and in what its alerts differ.
function details(g) {
  const item = a => el("li", {}, el("bdi", {}, a.own || a.says), a.by && el("small", {}, ` acknowledged by ${a.by}`), a.snoozed && el("small", {}, ` snoozed by ${a.snoozed}`),
    g.room && !a.by && g.n > 1 && [" ", button(g, "ack", "Acknowledge this one", a.which, "btn add")]);
  return [g.description && el("p", { dir: "auto" }, g.description),
    g.links && el("p", { class: "links" }, g.links.map(l => [link(l), " "])),
    g.shared && el("p", { class: "soft labels" }, g.shared),
    (g.n > 1 || g.alarms[0].own) && el("ul", { class: "labels" }, g.alarms.map(item)),
    g.alarms.length < g.n && el("p", { class: "soft" }, `and ${g.n - g.alarms.length} more`)];
}

// -- The same alerts in the messages that have reported them --

// boxes shows what a hook has reported. A box says whether the alerts fire still.
export const boxes = m => m.alerts.map(g => {
  const head = el("span", { class: "plate" }), box = el("section", { class: "alert" }, el("h2", {}, head, " ", el("bdi", { title: g.name }, g.says), g.n > 1 && el("small", {}, ` ${g.n} alerts`)),
    el("dl", {}, g.where && fact("where", el("bdi", {}, g.where)), g.says !== g.name && fact("alert", el("bdi", {}, g.name)), g.over && g.until ? fact("after", lasts(new Date(g.until) - new Date(g.since))) : g.since && fact("since", when(g.since))),
    el("details", {}, el("summary", {}, "More"), details(g)));
  box.group = g;
  return still(box);
});
const fact = (name, what) => el("div", {}, el("dt", {}, name), el("dd", {}, what));

function still(box) {
  const g = box.group, now = !g.over && g.alarms.some(a => firing.has(here.room + " " + a.id)), head = $(".plate", box);
  const unknown = !known || groups.some(f => f.room === here.room && f.id === g.id && f.alarms.length < f.n); // a large group lists only some alerts
  box.classList.toggle("bad", now && g.rank === 0);
  box.classList.toggle("warn", now && g.rank === 1);
  head.className = now ? looks[g.rank] : "plate";
  head.textContent = g.over ? "Resolved" : now ? "Firing" : unknown ? "Reported" : "Was firing";
  return box;
}
