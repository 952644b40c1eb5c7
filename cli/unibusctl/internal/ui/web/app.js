// The frame of the page: session, event stream, navigation and keyboard.
import { $, $$, dots, el, put, cmd, trouble, time, tick } from "./dom.js";
import { act, isProven, forget } from "./call.js";
import { encryptRequest } from "./encrypt.js";
import * as fires from "./fires.js";
import * as rooms from "./rooms.js";
import * as cluster from "./cluster.js";
import * as people from "./people.js";
import * as happened from "./happened.js";
import * as search from "./search.js";
import * as queues from "./queues.js";
import * as accounts from "./accounts.js";
import * as fleets from "./fleets.js";
import * as connections from "./connections.js";
import * as directory from "./directory.js";
import * as named from "./names.js";
import * as requests from "./requests.js";
import * as notes from "./notes.js";
import { foreign } from "./parts.js";
import { watched } from "./said.js";

const pages = { rooms, queues, accounts, cluster, people, happened, search, fleets, connections, directory };
const names = { rooms: "Rooms", cluster: "Overview", people: "Users", happened: "Audit log", search: "Search", queues: "Room queues", accounts: "Accounts", fleets: "Fleets", connections: "Connections", directory: "All rooms" };
const numbered = ["rooms", "cluster", "people", "happened", "queues", "accounts"]; // by their keys
const forOperators = ["cluster", "accounts", "queues", "rooms", "people", "connections", "happened"];
const may = () => Object.keys(pages).filter(p => !pages[p].forbidden?.(top) && !pages[p].hidden);
let top = { rooms: [], invited: [], dots: [], names: [] };

// -- The session --

// The part behind # is the secret of the link, which works once. The page exchanges it
// for the secret of this tab's session, and sends that one only in a header.
const link = /^#[\w-]{43}$/;
async function enter() {
  if (!link.test(location.hash)) return;
  const secret = location.hash.slice(1);
  history.replaceState(null, "", location.pathname);
  const r = await fetch("/enter", { method: "POST", body: JSON.stringify({ secret }) });
  if (r.ok) Object.assign(sessionStorage, await r.json());
}

// Another tab of this run, such as that of a Ctrl-click, asks the open ones for the session. They
// answer only at the name that no other run has: at the numbers a page of somebody who had this
// port before could ask.
const tabs = location.hostname.endsWith(".localhost") && new BroadcastChannel("session");
async function join() {
  if (!tabs || sessionStorage.session) return;
  tabs.postMessage({ ask: true });
  await new Promise(done => {
    tabs.onmessage = ({ data }) => {
      if (!data.session) return;
      Object.assign(sessionStorage, data);
      over ? location.reload() : done(); // a busy tab may answer late
    };
    setTimeout(done, 600);
  });
}
function lend() {
  if (tabs) tabs.onmessage = ({ data }) => { if (data.ask && !over) tabs.postMessage({ session: sessionStorage.session, proof: sessionStorage.proof, requestKey: sessionStorage.requestKey }); };
}

// closed replaces the content if the link or the session is not valid.
function closed() {
  over = true; forget();
  for (const id of ["nav", "me", "glance", "to-search", "fires", "allow"]) document.getElementById(id).replaceChildren();
  $("#fires").hidden = true;
  $("#main").className = "page";
  $("#main").replaceChildren(el("section", { class: "empty" }, el("h1", {}, "This page needs a new link."),
    el("p", {}, "A link works once, within a minute. For a new link, press Enter in the terminal where unibusctl ui is running. If it has stopped, start it:"), cmd("unibusctl ui")));
}

// -- Events --

let over = false, reading, admin; // admin: the role when the stream began

// listen receives the events for the current view. There is one stream at a time. If
// it breaks, listen opens another one, until unibusctl has not answered for four
// seconds or another process answers at its port.
async function listen() {
  reading?.abort();
  const mine = reading = new AbortController();
  // The address changes a moment before hashchange opens its view, which must not hear events until then.
  const address = viewAddress();
  admin = undefined;
  for (let lost = 0; !over && !mine.signal.aborted;) {
    try {
      const r = await fetch(...await encryptRequest("/events?at=" + encodeURIComponent(place().join("/")), { signal: mine.signal }));
      if (r.status === 401) return closed();
      if (!r.ok) throw r.status;
      if (!isProven(r)) return ended();
      lost = lag = lateBeats = 0;
      opened = Date.now();
      const lines = r.body.pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = ""; ;) {
        const { value, done } = await lines.read();
        if (done) break;
        const all = (rest + value).split("\n");
        rest = all.pop();
        for (const line of all) {
          if (!mine.signal.aborted && viewAddress() === address) try { heard(JSON.parse(line)); } catch (bug) { console.error(bug); }
          await breathe();
        }
      }
    } catch (why) {
      if (mine.signal.aborted) return;
      lost ||= Date.now();
      if (Date.now() - lost > 4000) return ended();
    }
    await new Promise(done => setTimeout(done, 300));
  }
}

// breathe lets the browser draw before events that have piled up keep it from that. A tab in the
// background draws nothing, and its timers are slow.
let worked = 0;
async function breathe() {
  if (document.hidden) return;
  if (!worked) { worked = performance.now(); return requestAnimationFrame(() => worked = 0); }
  if (performance.now() - worked > 16) await new Promise(done => { requestAnimationFrame(() => setTimeout(done)); setTimeout(done, 100); });
}

function heard(e) {
  if (e.is === "beat") { lag = Math.max(0, Date.now() - opened - e.data); lateBeats = lag > mostSilence ? lateBeats + 1 : 0; }
  beat();
  if (lateBeats > mostLateBeats) return listen(); // a new stream has the current data, and forgets a jump of the clock
  if (e.is === "end") return ended(e.fault);
  if (e.is === "rest") {
    over = true;
    return bar(el("b", {}, "This tab is paused: newer tabs are open."), el("button", { class: "btn", onclick: () => location.reload() }, "Resume here"));
  }
  if (e.is === "top" && e.data) {
    top = e.data;
    if ((top.inspects || top.home) && /^#?\/?$/.test(location.hash)) {
      reading.abort();
      addEventListener("hashchange", () => fires.fold(false), { once: true }); // the first screen shows what fires, also on a phone
      return location.replace(top.home ? "#/accounts/" + top.home : "#/cluster");
    }
    const room = watched();
    for (const r of top.rooms) if (r.room === room) r.unread = 0; // or its number would flicker
    const [page] = place();
    frame();
    if (admin !== undefined && admin !== top.inspects) return listen(); // the role was unknown or different when the stream began
    admin = top.inspects;
    if (top.me && pages[page].forbidden?.(top)) return location.replace(top.home ? "#/accounts/" + top.home : "#/rooms");
  }
  fires.heard(e);
  if (e.is === "requests") requests.heard(e);
  if (e.is === "fires" || e.is === "requests") frame();
  put(notes.allow(top));
  notes.heard(top, place()[0] === "rooms" && place()[1].split("/")[0]); // also at a beat: a call may have had to wait
  if (e.is !== "beat") pages[place()[0]]?.heard(e, top);
}

// -- The bar for a page that gets no more events --

let last = Date.now();
let opened, lag = 0; // when the stream began, and how long its events take to get here
let lateBeats = 0;   // in a row
const mostLateBeats = 10, mostSilence = 5000;
const still = el("div", { class: "gone", role: "alert" });
const bar = (...what) => { still.replaceChildren(...what); document.body.prepend(still); };
function beat() { last = Date.now() - lag; if (!over && lag <= mostSilence) still.remove(); }
function ended(fault) {
  over = true; forget(); notes.end();
  bar(el("b", {}, fault ? "Your access is revoked." : "unibusctl ui has ended."), fault ? trouble(fault) : "What you see is from " + time(last) + ". Start it again:", fault ? "" : cmd("unibusctl ui"));
}
setInterval(() => {
  tick();
  for (const t of $$("[data-heard]")) t.textContent = Date.now() - last < 2500 ? "just now" : Math.round((Date.now() - last) / 1000) + "s ago";
  if (!over && Date.now() - last > mostSilence && sessionStorage.session) bar(el("b", {}, "No updates since " + time(last) + "."), lag > mostSilence ? "Updates reach this page late." : "The unibusctl ui process is not responding.");
}, 1000);

// -- The frame --

const links = { disconnected: "Offline", refused: "Access denied", suspended: "Suspended" };
function frame() {
  const at = place()[0], unread = top.rooms.reduce((n, r) => n + r.unread, 0);
  const toAnswer = top.invited.length + requests.pending.list.length;
  const listed = top.inspects ? forOperators : may().filter(p => !pages[p].under);
  put(el("nav", { id: "nav", "aria-label": "Pages" }, listed.map(p => el("a", { href: "#/" + p, "aria-current": p === (listed.includes(at) ? at : pages[at].under) && "page" },
    p === "queues" && innerWidth <= 900 ? "Queues" : names[p], p === "rooms" && unread > 0 && el("span", { class: "count", "aria-label": unread + " unread" }, unread > 99999 ? "99,999+" : unread),
    p === "rooms" && toAnswer > 0 && el("span", { class: "count to-answer", "aria-label": toAnswer + " to answer", title: "Invitations and access requests" }, toAnswer + "?")))));
  const bad = top.dots.some(d => d === "down") || top.off;
  put(el("a", { id: "glance", class: "glance", href: "#/cluster", data: top.short ? { is: bad ? "down" : "sick" } : {} },
    dots(top.dots, top.off), top.short ? el("b", {}, top.short) : el("span", { class: "sr" }, "All nodes are healthy")));
  put(el("span", { id: "me", class: "me" }, el("bdi", {}, top.me), top.inspects && top.me !== "admin" && el("small", {}, top.admin ? " (admin)" : " (auditor)"),
    links[top.link] && [" ", el("span", { class: "plate warn" }, links[top.link])]));
  // the title and icon of the tab show the state too, for a person who looks at
  // another tab
  const view = at !== "happened" && place()[1].split("/")[0] || names[at];
  document.title = [fires.count() > 0 && fires.count() + " firing", top.short, (unread ? `(${unread}) ` : "") + view, "unibus"].filter(Boolean).join(" - ");
  const colour = top.short && bad || fires.worst() === "bad" ? "%23e5483b" : top.short || fires.worst() ? "%23f3ba4a" : "%235bb9dd", icon = $("link[rel=icon]");
  if (!icon.href.includes(colour)) icon.href = `data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="5.5" fill="none" stroke="${colour}" stroke-width="5"/></svg>`;
  off.checked = top.keys === "off";
}

// viewAddress leaves out a query such as that of #/people?role=admin, which a page may change without loading again.
const viewAddress = () => location.hash.replace(/^(#\/\w+)\?.*/, "$1");

// place returns the current view: the name of the page, and the room, user or filter
// that it shows.
export const place = () => {
  const [page, ...rest] = viewAddress().replace(/^#\/?/, "").split("/");
  return [pages[page] ? page : "rooms", rest.map(plain).join("/")];
};
function plain(s) { try { return decodeURIComponent(s); } catch { return s; } } // typed by hand
let open;
function go() {
  if (over) return;
  for (const box of $$("dialog[open]")) box.close(); // the dialog belongs to the previous view
  const [page, about] = place();
  if (open !== page) { $("#main").replaceChildren(); $("#main").className = ""; }
  open = page;
  pages[page].show($("#main"), about, top);
  if (top.me) frame();
  if (narrow.matches) narrow.onchange();
  listen();
}
const narrow = matchMedia("(max-width: 760px)");
narrow.onchange = () => fires.fold(narrow.matches && place().join("") !== "rooms");
matchMedia("(max-width: 900px)").onchange = () => { if (top.me && !over) frame(); }; // a page has a shorter name there
addEventListener("hashchange", () => link.test(location.hash) ? location.reload() : go());
$(".skip").onclick = e => { e.preventDefault(); $("#main").focus(); };

// -- Copy --

const say = el("p", { class: "sr", role: "status" });
async function copy(button) {
  const code = $("code, pre", button.parentNode);
  button.textContent = await navigator.clipboard.writeText(button.parentNode.whole?.() ?? code.textContent).then(() => "Copied", () => { getSelection().selectAllChildren(code); return "Not copied"; });
  say.textContent = button.textContent + ": " + code.textContent;
  setTimeout(() => button.textContent = "Copy", 1500);
}
document.addEventListener("click", e => { const b = e.target.closest("[data-copy], .fixed > button"); if (b) copy(b); });

// -- Jump: find a room, person or page by a few letters --

const find = el("input", { type: "search", placeholder: "Account, stream, user, room, page or words", "aria-label": "Jump to", autocomplete: "off" });
const found = el("ul"), jump = el("dialog", {}, find, found);
function list() {
  const places = [...top.rooms.map(r => [r.room, "room", "#/rooms/" + r.room]), ...may().flatMap(p => pages[p].places?.() ?? []), ...may().map(p => [names[p], "page", "#/" + p]), ...named.places()];
  const hits = named.matching(places, find.value).slice(0, 8);
  found.replaceChildren(...hits.map(([name, kind, href]) => el("li", {}, el("a", { href, onclick: () => jump.close() }, foreign(name), el("small", {}, kind)))));
  if (find.value.trim()) found.append(el("li", {}, el("a", { href: "#/search", onclick: () => { jump.close(); search.seek(find.value.trim()); } }, el("bdi", {}, find.value), el("small", {}, "search everywhere"))));
}
find.oninput = list;
let namesListed; // Enter waits for it, or quick typing would miss the name

// -- Keys, which people who use speech input can switch off --

const keys = { "1 2 3 4": "rooms, overview, users, audit log", "5 6": "queues, accounts", "/": "jump to an account, stream, user, room or page", "j k": "next, previous row", "w": "write", "c": "copy the suggested command", "Esc": "leave a field or box", "?": "this list" };
const off = el("input", { type: "checkbox", onchange: () => act("keys", { keys: off.checked ? "off" : "on" }) });
const help = el("dialog", {}, el("h2", {}, "Keyboard shortcuts"), el("dl", {}, Object.entries(keys).map(([k, what]) => el("div", {}, el("dt", {}, what), el("dd", {}, el("kbd", {}, k))))), el("label", {}, off, " Disable single-key shortcuts"));

function step(by) {
  const rows = $$("[data-row]").filter(r => r.checkVisibility()), i = rows.indexOf(document.activeElement);
  rows[i < 0 ? (by > 0 ? 0 : rows.length - 1) : Math.min(rows.length - 1, Math.max(0, i + by))]?.focus();
}
const acts = {
  "/": () => { find.value = ""; namesListed = named.load().then(() => document.activeElement === find && list()); list(); jump.showModal(); }, "?": () => help.showModal(),
  j: () => step(1), k: () => step(-1), w: () => $("#write")?.focus(), c: () => $("[data-copy]")?.click(),
};
document.addEventListener("keydown", e => {
  if (e.ctrlKey || e.metaKey || e.altKey) return;
  const typing = e.target.matches("input, textarea, select");
  if (e.key === "Escape" && typing && !e.target.closest("dialog")) return e.target.blur();
  if (jump.open && (e.key === "ArrowDown" || e.key === "ArrowUp")) {
    const stops = [find, ...$$("a", found)], i = stops.indexOf(document.activeElement) + (e.key === "ArrowDown" ? 1 : -1);
    e.preventDefault(); return stops[Math.max(0, Math.min(stops.length - 1, i))].focus();
  }
  if (e.target === find && e.key === "Enter") { e.preventDefault(); return namesListed.then(() => jump.open && $("a", found)?.click()); }
  if (typing || off.checked || $("dialog[open]")) return;
  if (may().includes(numbered[e.key - 1])) return location.assign("#/" + numbered[e.key - 1]);
  if (acts[e.key]) { e.preventDefault(); acts[e.key](); }
});

document.body.append(say, jump, help);
$("#me").before(el("a", { id: "to-search", href: "#/search" }, "Search"), el("button", { class: "btn add wide", onclick: () => help.showModal() }, "Shortcuts ", el("kbd", {}, "?")));
const linked = link.test(location.hash);
await enter().catch(() => {});
if (!linked) await join();
if (sessionStorage.session) { lend(); go(); } else closed();
