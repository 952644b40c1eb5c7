// The messages of the room that is shown. Only a part of them is in the page: scrolling loads
// what is before and after it.
import { $, el, ask, who, trouble, sentence, time, day, dayOf, when, size } from "./dom.js";
import { act } from "./call.js";
import { here } from "./here.js";
import { boxes } from "./fires.js";
import { written } from "./text.js";
import { describeSystemMessage } from "./system.js";
import { placeUploads } from "./uploads.js";
import { placeUndecryptable } from "./undecryptable.js";
import { fileRow, findFile, mayChangeFiles, refreshFileRows } from "./files.js";
import { downloadButton } from "./payload.js";
import { downloadOf } from "./room_payload.js";
import { own, answered } from "./write.js";

const mostShown = 500;  // messages in the page while its end is seen
const mostStored = 100; // if those before can be loaded again
const mostKept = 2000;  // and while somebody reads above it
const mostAhead = 300;  // new messages that are kept until those before them are loaded

let shown = [];         // in order; each knows its elements as m.nodes
let more, later;        // there are older messages, and newer ones, than those shown
let ahead = [], lost;   // newer messages that came meanwhile, and the place of the last one that was dropped
let edge = 0;           // shown has all messages from this sequence on
let mark = 0;           // later messages are new
let unseen = 0;         // the first unread message, until it was on the screen
let linked = 0;         // the message that the address names
let loading = false, told = 0;
let settling = 0;       // a timer while missed messages come: their places are known when all are there
let stale = false;      // the messages are from a cache, and may leave out unread ones
let home = false;       // the person has written here, and wants to see it
let unused = false;     // the room has never had a message
let undecryptable = new Set(); // sequences
const marks = new Map(); // of each room, and when it was opened: the line stays for a while

const idOf = m => m.seq || m.n;
const placeOf = m => m.place ?? idOf(m); // see tidy
const last = () => placeOf(shown[shown.length - 1]);
const bottom = box => box.scrollHeight - box.scrollTop - box.clientHeight < 60;
export const note = what => $("#note")?.replaceChildren(what);

// begin makes the empty box for a room.
export function begin() {
  clearTimeout(settling); told = settling = 0; answered.clear();
  shown = []; ahead = []; lost = 0; more = later = loading = home = unused = false; mark = unseen = linked = 0; undecryptable = new Set();
  const box = el("div", { id: "said", class: "said", tabIndex: 0, role: "log", "aria-label": "Messages", onscroll: scrolled },
    el("div", { id: "lines" }, el("p", { class: "soft", id: "note" }), own));
  follows = true; sizes.disconnect(); sizes.observe(box);
  return box;
}

// Whoever is at the end stays there when an alert or a long draft takes space from the box.
let follows, height;
const sizes = new ResizeObserver(([{ target }]) => { height = target.clientHeight; if (follows) target.scrollTop = target.scrollHeight; seen(); });

export function heard(s) {
  const box = $("#said");
  if (!box) return;
  const hidden = new Set(s.hidden), stays = m => !hidden.has(m.seq);
  if (hidden.size) { shown.filter(m => !stays(m)).forEach(drop); ahead = ahead.filter(stays); }
  if (s.fresh && !s.again) undecryptable = new Set();
  noteUndecryptable(s);
  if (s.again && shown[0]?.seq) { // nobody has seen what was missed, so they stay where they are
    later = true; ahead = s.messages; lost = lowest(ahead) - 1;
    jump();
    return fill();
  }
  if (s.fresh) return fresh(box, s);
  let come = unknown(s.messages ?? []).filter(stays);
  if (follows && box.clientHeight !== height) box.scrollTop = box.scrollHeight; // the observer hasn't seen the change yet
  const low = bottom(box), late = come.some(m => m.late), absent = document.hidden || late;
  if (late) { clearTimeout(settling); settling = setTimeout(() => { settling = 0; seen(); }, 500); }
  // Whoever answers here has seen enough. To take an alert, or to write elsewhere, says nothing of that.
  const answers = come.some(m => m.mine) && answered.delete(here.room);
  if (answers && !document.hidden) unseen = 0;
  if (!later && !low && come.length && shown.length > mostKept && shown[0].seq) later = true;
  if (later) {
    ahead.push(...come);
    if (ahead.length > mostAhead) lost = Math.max(...ahead.splice(0, ahead.length - mostAhead).map(placeOf));
    if (s.missed) own.before(el("p", { class: "day" }, sentence(s.missed)));
    home ||= answers;
    if (home) load(newest);
    return jump();
  }
  if (low && absent && !unseen && come.some(m => !m.mine)) away();
  const wasEmpty = !shown.length;
  add(come, come.length < 3); // a stream of them is not animated
  if (wasEmpty || s.undecryptable) begins();
  else if (come.some(m => m.topic === "file")) showUploads();
  if (come.length && (!low || absent)) tidy(box);
  if (s.missed) own.before(el("p", { class: "day" }, sentence(s.missed)));
  trim(!low ? mostKept + mostShown : shown[0]?.seq && !unseen ? mostStored : mostShown);
  if (low) box.scrollTop = box.scrollHeight;
  if (low && absent) raise(box, unseen && shown.find(m => placeOf(m) >= unseen));
  follows = bottom(box);
  seen();
}

// away notes where the room is when messages come while the tab is in the background, or after an
// outage: it stays there.
function away() {
  mark = Math.max(0, ...shown.map(idOf)); unseen = mark + 1;
  $(".unread")?.remove();
}

// raise scrolls a message to the top, as far as there is enough below it.
function raise(box, m) {
  if (m) box.scrollTop += m.nodes[0].getBoundingClientRect().top - box.getBoundingClientRect().top - 8;
}

// fresh shows a room from the beginning: at its first new message, or at the one that a link
// names.
function fresh(box, s) {
  const kept = marks.get(here.room), place = +location.hash.split("/")[3] || 0;
  shown = []; ahead = []; lost = 0; more = !!s.more; later = !!s.later; stale = !!s.stale; unused = !!s.unused;
  edge = lowest(s.messages);
  if (!s.again) mark = s.at && !place || !kept || Date.now() - kept.at > 18e5 ? Math.max(s.read ?? 0, owed.get(here.room) ?? 0) : kept.mark;
  if (s.at && !place) marks.set(here.room, { mark, at: Date.now() });
  $("#lines").replaceChildren(el("p", { class: "soft", id: "note" }), own);
  linked = place;
  add(s.messages, false);
  tidy(box);
  begins();
  if (s.missed) own.before(el("p", { class: "day" }, sentence(s.missed)));
  const first = s.at && (shown.find(m => idOf(m) === place) ?? shown.find(m => placeOf(m) >= s.at && (place || !m.mine)));
  box.scrollTop = box.scrollHeight;
  raise(box, first);
  follows = bottom(box);
  unseen = place ? s.unseen ?? 0 : first ? placeOf(first) : 0;
  jump();
  seen();
  fill();
}

const lowest = messages => Math.min(...messages.map(placeOf));
function unknown(messages) {
  const known = new Set(shown.map(idOf));
  return messages.filter(m => !known.has(idOf(m)));
}
function noteUndecryptable(s) { for (const seq of s.undecryptable ?? []) undecryptable.add(seq); }

// Messages may have expired, or be deleted or unreadable, so only the sequences tell where the room begins.
function begins() {
  unused &&= !shown.length && !undecryptable.size;
  const plain = shown.length ? !shown[0].seq : here.grant?.durable === false;
  if (!shown.length) note(plain ? "No messages since unibusctl ui began." : unused ? "No messages yet." : undecryptable.size ? "" : "No messages to show.");
  else note(more || plain || Math.min(...undecryptable) < edge ? "" : lowest(shown) === 1 ? "The room begins here." : "No earlier messages to show.");
  showUploads();
}

// showUploads shows the files that no message announces.
function showUploads() {
  const files = here.about?.files ?? [], uploader = f => here.about.members.find(m => m.nkey === f.created_by)?.handle ?? f.created_by.slice(0, 8);
  placeUploads(files, { messages: shown, hasOlder: more, hasNewer: later, end: own }, f => el("div", { class: "msg upload" },
    el("time", { dateTime: f.created_at }, when(f.created_at)), el("small", {}, el("bdi", {}, uploader(f)), " uploaded a file"), fileRow(f.name, f.created_at)));
  placeUndecryptable(undecryptable, { messages: shown, hasOlder: more, hasNewer: later, end: own }, { room: here.room, me: here.top.me });
}
export function filesChanged() {
  const box = $("#said");
  if (!box) return;
  showUploads();
  refreshFileRows();
  if (follows) box.scrollTop = box.scrollHeight;
}

// roleChanged draws the messages again, because the role decides which of them have a Delete button.
export function roleChanged() { shown.forEach((m, i) => redo(i)); }

// -- Elements --

// Messages are laid out once: only what changes is made anew, since a busy room has a hundred a
// second.
function add(messages, arrived) {
  const all = [];
  for (const m of messages) {
    m.nodes = lines(m, shown[shown.length - 1], arrived);
    shown.push(m);
    all.push(...m.nodes);
  }
  own.before(...all);
}

function redo(i) {
  const m = shown[i], old = m?.nodes;
  if (!m) return;
  m.nodes = lines(m, shown[i - 1]);
  old[0].before(...m.nodes);
  for (const node of old) node.remove();
}

function drop(m) {
  const i = shown.indexOf(m);
  if (i < 0) return;
  for (const node of m.nodes) node.remove();
  shown.splice(i, 1);
  redo(i);
  begins();
}

// The messages that a sender has under way together are stored in any order, and a load may end
// among them. tidy gives them the order of their sender, in the places that they have.
function tidy(box) {
  const changed = [];
  for (const [session, run] of Map.groupBy(shown.keys(), i => shown[i].seq && shown[i].order && shown[i].by + shown[i].order.split(" ")[0])) {
    if (!session) continue;
    const nodes = run.map(i => shown[i].nodes), places = run.map(i => shown[i].seq).sort((a, b) => a - b);
    for (const [k, m] of run.map(i => shown[i]).sort((a, b) => a.order.split(" ")[1] - b.order.split(" ")[1]).entries()) {
      if (m !== shown[run[k]] || placeOf(m) !== places[k]) changed.push(run[k]);
      shown[run[k]] = Object.assign(m, { nodes: nodes[k], place: places[k] });
    }
  }
  changed.forEach(redo);
  raise(box, changed.map(i => shown[i]).find(m => m.seq === linked));
}

// trim removes the oldest messages, not each time: all others move then, and are painted again.
function trim(most) {
  if (shown.length <= most + 50) return;
  const gone = shown.splice(0, shown.length - most);
  for (const m of gone) for (const node of m.nodes) node.remove();
  if (gone[0].seq) { more = true; edge = Math.max(...gone.map(idOf)) + 1; }
  redo(0);
  begins();
}

// lines returns the elements of a message, with the day and the sender if they differ from
// those of the message before.
function lines(m, before, arrived) {
  const out = [];
  if (!before || dayOf(before.at) !== dayOf(m.at)) { out.push(el("p", { class: "day" }, day(m.at))); before = undefined; }
  if (mark > 0 && placeOf(m) > mark && !m.mine && !shown.some(x => x !== m && !x.mine && placeOf(x) > mark && placeOf(x) < placeOf(m)) && !(more && edge > mark + 1 && placeOf(m) === edge)) {
    out.push(el("p", { class: "unread" }, "New since " + time(m.at))); before = undefined;
  }
  const again = before?.by === m.by && new Date(m.at) - new Date(before.at) < 6e5;
  const may = m.seq > 0 && (m.mine || here.top.admin || here.grant?.role === "owner");
  out.push(el("article", { class: "msg" + (arrived ? " arrived" : "") + (idOf(m) === linked ? " found" : ""), tabIndex: -1 }, !again && el("b", { title: `${m.name}, ${m.by}` }, who(m.name)),
    el("time", { dateTime: m.at, title: when(m.at) }, time(m.at)), body(m),
    may && el("button", { class: "btn add hide", "aria-label": "Delete this message", onclick: () => hide(m) }, "Delete")));
  return out;
}

function body(m) {
  if (m.topic === "file" && m.whole && /^[^/\\\n]{1,255}$/.test(m.text)) return fileRow(m.text, m.at);
  if (m.alerts && (m.hook || m.system)) return boxes(m);
  const download = !m.whole && downloadOf(here.room, m);
  if (!m.text && m.size) return el("div", { class: "body" }, el("p", { class: "soft" }, `${size(m.size)} of binary data`), download && downloadButton(download));
  const system = !m.hook && describeSystemMessage(m.topic, m.text, m.name), text = system ? system.text : m.text;
  const end = m.open ? text.length : fold(text), parts = written(text.slice(0, end), m.mine ? "" : here.top.me, m);
  if (system) parts.unshift(el("small", { class: "system" }, el("bdi", {}, system.label), system.alert && [" ", el("a", { href: `#/rooms/${here.room}/${system.alert}` }, "See the alert")]));
  else if (m.topic !== "text" && m.name !== m.topic + " (hook)") parts.unshift(el("small", { class: "topic" }, el("bdi", {}, m.topic)));
  if (end < text.length) parts.push(el("button", { class: "btn add all", type: "button", onclick: () => { m.open = true; redo(shown.indexOf(m)); } }, `Show all ${m.text.trimEnd().split("\n").length} lines`));
  else if (!m.whole) parts.push(el("p", { class: "soft" }, `This is the beginning of ${size(m.size)}.`), download && downloadButton(download));
  if (m.exact && parts.some(part => part?.whole)) parts.push(el("p", { class: "soft" }, "This contains invisible characters or unusual line breaks, which Copy keeps."));
  return el("div", { class: "body" }, parts);
}

// Long messages are folded. fold returns where the visible part of a text ends.
const mostLines = 15, mostText = 2000;
function fold(text) {
  let at = 0;
  for (let n = 0; n < mostLines && at >= 0; n++) at = text.indexOf("\n", at) + 1 || -1;
  const end = at < 0 ? text.length : at - 1;
  return end <= mostText ? end : text.slice(0, mostText).lastIndexOf(" ") + 1 || mostText;
}

function hide(m) {
  const room = here.room, file = m.topic === "file" && m.whole && (findFile(m.text) || !here.about?.files || m.n);
  // Anybody can announce any file, so by default only the sender's own is deleted.
  const also = file && mayChangeFiles() && el("input", { type: "checkbox", name: "file", checked: (findFile(m.text)?.created_by ?? "") === m.by });
  ask({
    title: "Delete this message permanently?", yes: "Delete", keep: "Keep", bad: true,
    text: "The room no longer shows it, and the servers overwrite its data. Members who have received it, and older backups, still have it. If it contains a password, change the password.",
    fields: [m.alerts && el("p", {}, "Any open alert that only this message reports ends, and nobody is paged for it."),
      also ? el("label", {}, also, " Also delete the file ", el("bdi", {}, m.text), " permanently. Otherwise, members can still download it.") : file && el("p", {}, "The file stays in the room, where members can still download it.")],
    act: async () => {
      if (also?.checked) await act("delete-file", { room, name: m.text });
      await act("hide", { room, seq: m.seq });
      drop(m);
    },
  });
}

// -- Scrolling loads what is before and after; what is on the screen stays where it is --

function scrolled(e) {
  follows = bottom(e.target);
  seen();
  fill();
}
// fill loads until there is some way to scroll on both sides. Far enough ahead, so that messages
// are in order before they are seen.
function fill() {
  const box = $("#said");
  if (stale || !box?.clientHeight) return;
  if (later && box.scrollHeight - box.scrollTop - box.clientHeight < 3000) load(newer);
  else if (box.scrollTop < 200) load(older);
}
async function load(what) {
  if (loading || !shown.length || what === older && !more) return;
  loading = true;
  const room = here.room;
  let fault;
  try { await what(room, $("#said")); } catch (why) { fault = why; }
  if (room !== here.room) return;
  loading = false;
  if (fault) return note(trouble(fault));
  if (home && later) return load(newest);
  home = false;
  seen();
  fill();
}
async function older(room, box) {
  const s = await act("older", { room, before: edge });
  if (room !== here.room) return;
  noteUndecryptable(s);
  more = !!s.more;
  edge = Math.min(edge, lowest(s.messages));
  const come = unknown(s.messages), below = box.scrollHeight - box.scrollTop, first = shown[0];
  shown.unshift(...come);
  const all = [];
  for (const [i, m] of come.entries()) all.push(...m.nodes = lines(m, shown[i - 1]));
  first.nodes[0].before(...all);
  redo(come.length);
  begins();
  box.scrollTop = box.scrollHeight - below;
  tidy(box);
}
async function newer(room, box) {
  const s = await act("newer", { room, place: last() });
  if (room !== here.room) return;
  noteUndecryptable(s);
  add(unknown(s.messages), false);
  if (!s.later && lost <= last()) {
    later = false;
    add(unknown(ahead), false);
    ahead = []; lost = 0;
  }
  tidy(box);
  showUploads();
  const at = box.scrollHeight - box.scrollTop;
  trim(mostKept);
  if (shown.length === mostKept) box.scrollTop = box.scrollHeight - at;
  jump();
}

// jump offers the way to the newest message while they are not shown.
function jump() {
  const old = $("#newest");
  if (!later) return old?.remove();
  if (!old) $("#said").after(el("button", { id: "newest", class: "btn main", onclick: () => load(newest) }, "Jump to latest"));
}
async function newest(room, box) {
  const s = await act("older", { room, before: 0 });
  if (room !== here.room) return;
  const come = s.messages, end = Math.max(...come.map(placeOf));
  noteUndecryptable(s);
  shown = []; unseen = 0;
  more = !!s.more; later = false; edge = lowest(come);
  $("#lines").replaceChildren(el("p", { class: "soft", id: "note" }), own);
  add([...come, ...ahead.filter(m => placeOf(m) > end)], false);
  ahead = []; lost = 0;
  begins(); jump();
  box.scrollTop = box.scrollHeight;
}

// -- What was seen is read --

// seen notes up to which message the person has seen the room, while the tab is visible.
function seen() {
  const box = $("#said");
  if (!box || stale || settling || document.hidden || !shown.length || !box.clientHeight) return;
  const { top, bottom: end } = box.getBoundingClientRect();
  // The place is one number, so a link to a later message must not move it over what is unread.
  if (unseen && (more && edge > unseen || shown.find(m => placeOf(m) >= unseen)?.nodes.at(-1).getBoundingClientRect().bottom < top)) return;
  unseen = 0;
  let low = 0, high = shown.length; // the first message that ends below the box
  while (low < high) {
    const mid = low + high >> 1;
    if (shown[mid].nodes.at(-1).getBoundingClientRect().bottom <= end + 4) low = mid + 1; else high = mid;
  }
  if (!low) return;
  const place = Math.max(...shown.slice(Math.max(0, low - 50), low).map(placeOf));
  if (place <= told) return;
  told = place;
  owed.set(here.room, place);
  if (!resting) tell();
}
// watched is the room whose new messages are read as they come, if there is one.
export const watched = () => $("#said") && shown.length && follows && !later && !unseen && !document.hidden && here.room;

// tell tells unibusctl what was read, at most every 400 ms, also for a room that the person has left meanwhile.
const owed = new Map();
let resting = false;
function tell() {
  resting = owed.size > 0;
  if (resting) setTimeout(tell, 400);
  for (const [room, place] of owed) act("read", { room, place }).catch(() => {});
  owed.clear();
}
document.addEventListener("visibilitychange", seen);
