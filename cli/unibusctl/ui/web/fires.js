// What fires now, above every page: the worst first, since when, and who has it.
import { $, $$, el, put, past, trouble, when, lasts } from "./dom.js";
import { act } from "./call.js";
import { anchor } from "./text.js";

const mostRows = 8;
const plates = ["Critical", "Warning", "Info"];
const looks = ["plate bad", "plate warn", "plate"];

let groups = [], known = false, hidden = false, all = false;
let firing = new Set();    // IDs of the alerts that fire
const opened = new Set();  // groups of which the person sees all alerts
const failed = new Map();  // why they could not be taken

const nameOf = g => g.room + " " + g.name;

export function heard(e) {
  if (e.is !== "fires" || !e.data) return;
  const before = new Set(groups.map(nameOf));
  if (e.data.groups.some(g => g.rank === 0 && g.waiting && !before.has(nameOf(g)))) hidden = false;
  groups = e.data.groups;
  known = e.data.known;
  firing = new Set(groups.flatMap(g => g.alarms.map(a => a.id)));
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
  const says = plural(n, "alert") + " firing, " + (waiting === 0 ? "acknowledged" : waiting === n ? "unacknowledged" : `${waiting} unacknowledged`);
  const rows = all ? groups : groups.slice(0, mostRows);
  put(el("section", { id: "fires", class: "fires " + worst(), hidden: !groups.length, "aria-label": "Firing alerts" },
    el("header", {}, el("h2", {}, el("span", { role: "status" }, says)), !known && el("small", {}, "Some rooms are still being read."),
      el("button", { id: "fold", class: "btn add", "aria-expanded": String(!hidden), onclick: () => { hidden = !hidden; draw(); } }, hidden ? "Show" : "Hide")),
    !hidden && el("ul", {}, rows.map(row)),
    !hidden && rows.length < groups.length && el("button", { id: "fires-all", class: "btn add", onclick: () => { all = true; draw(); } }, `Show ${groups.length - rows.length} more`)));
}

const has = g => g.waiting === 0 ? "Acknowledged by " + g.by.join(", ") : g.by ? `${g.n - g.waiting} acknowledged by ${g.by.join(", ")}` : "Unacknowledged";

function row(g) {
  const id = nameOf(g), open = opened.has(id);
  return el("li", {}, el("span", { class: looks[g.rank] }, plates[g.rank]),
    el("button", { id: "group-" + id, class: "what", "aria-expanded": String(open), onclick: () => { open ? opened.delete(id) : opened.add(id); draw(); } },
      el("b", {}, el("bdi", {}, g.says)), " ", el("small", {}, g.n > 1 && el("b", {}, g.n + " times "), g.says !== g.name && [el("bdi", {}, g.name), " "], "in " + g.room)),
    el("span", { class: "since" }, el("time", { dateTime: g.since }, "since " + when(g.since)), el("span", { class: "soft wide" }, ", last seen ", past(g.heard), " ago")),
    el("span", { class: "has" + (g.waiting ? "" : " soft") }, has(g)),
    g.take && el("button", { id: "take-" + id, class: "btn", onclick: e => e.detail > 1 || take(e.target, g) }, "Acknowledge"),
    failed.has(id) && trouble(failed.get(id)),
    open && el("div", { class: "more-about" }, el("p", {}, "Last seen ", past(g.heard), " ago. ", el("a", { href: `#/rooms/${g.room}/${g.seq}` }, "See it in " + g.room)), details(g)));
}

// details lists the links of a group, and in what its alerts differ.
function details(g) {
  return [g.links && el("p", { class: "links" }, g.links.map(l => [anchor(l), " "])),
    g.shared && el("p", { class: "soft labels" }, g.shared),
    g.alarms.some(a => a.own || a.by) && el("ul", { class: "labels" }, g.alarms.map(a => el("li", {}, el("bdi", {}, a.own || a.says), a.by && el("small", {}, ` acknowledged by ${a.by}`)))),
    g.alarms.length < g.n && el("p", { class: "soft" }, `and ${g.n - g.alarms.length} more`)];
}

// The second click of a double one is ignored: by then another alert has moved under the pointer.
async function take(button, g) {
  button.disabled = true;
  failed.delete(nameOf(g));
  try { await act("take", { room: g.room, which: g.take }); } catch (fault) { failed.set(nameOf(g), fault); draw(); }
}

// -- The same alerts in the messages that have reported them --

// boxes shows what a hook has reported. A box says whether the alerts fire still.
export const boxes = m => m.alerts.map(g => {
  const head = el("span", { class: "plate" }), box = el("section", { class: "alert" }, el("h2", {}, head, " ", el("bdi", { title: g.name }, g.says), g.n > 1 && el("small", {}, ` ${g.n} times`)),
    el("dl", {}, g.says !== g.name && fact("alert", el("bdi", {}, g.name)), g.over && g.until ? fact("after", lasts(new Date(g.until) - new Date(g.since))) : g.since && fact("since", when(g.since))),
    el("details", {}, el("summary", {}, "More"), details(g)));
  box.group = g;
  return still(box);
});
const fact = (name, what) => el("div", {}, el("dt", {}, name), el("dd", {}, what));

function still(box) {
  const g = box.group, now = !g.over && g.alarms.some(a => firing.has(a.id)), head = $(".plate", box);
  box.classList.toggle("bad", now && g.rank === 0);
  box.classList.toggle("warn", now && g.rank === 1);
  head.className = now ? looks[g.rank] : "plate";
  head.textContent = g.over ? "Resolved" : now ? "Firing" : "Was firing";
  return box;
}
