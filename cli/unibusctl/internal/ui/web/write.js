// Writing in a room: what is begun stays, and what is sent waits until the room has it.
import { $, el, trouble, time } from "./dom.js";
import { act, call, prepare, submit } from "./call.js";
import { here } from "./here.js";
import { mayChangeFiles } from "./files.js";
import { requestButton } from "./requests.js";

export function writing() {
  const at = $("#writing"), { top, grant, room } = here;
  if (!at) return;
  const instead = (...what) => at.replaceChildren(el("section", { class: "row instead" }, what));
  if (!grant) return top.me ? instead(el("span", {}, "You are not in this room."), requestButton("request-here", "Request access", room)) : at.replaceChildren();
  if (grant.role === "reader") return instead(el("span", {}, "You have read-only access."), !grant.topics && requestButton("request-here", "Request write access", room));
  if (!grant.may_chat) return instead(el("span", {}, "Your topics don't include the chat."), grant.topics?.publish?.length > 0 && el("a", { href: `#/rooms/${room}/topics` }, "Publish on your topics"));
  // a browser keeps fields on its disk for a restart, unless autocomplete is off
  const text = el("textarea", { id: "write", rows: 1, "aria-label": "Write to " + room, placeholder: "Write to " + room, maxLength: 1e6, autocomplete: "off", value: drafts.get(room) ?? "", oninput: () => draft(room, text.value) });
  const pick = el("input", { type: "file", hidden: true, id: "pick", multiple: true, onchange: async () => { await uploads(pick.files); pick.value = ""; } });
  const form = el("form", {}, el("div", {}, mayChangeFiles() && [el("button", { type: "button", class: "btn", onclick: () => pick.click() }, "File"), pick], text,
    el("button", { class: "btn main" }, grant.encrypted ? "Send encrypted" : "Send")), el("p", { class: "soft" }, "Enter sends, Shift Enter adds a line"));
  text.onkeydown = e => { if (e.key === "Enter" && !e.shiftKey && !e.isComposing) { e.preventDefault(); form.requestSubmit(); } };
  text.onpaste = e => { if (e.clipboardData.files.length && mayChangeFiles()) { e.preventDefault(); uploads(e.clipboardData.files); } };
  form.onsubmit = e => { e.preventDefault(); if (text.value.trim()) { send(text.value); text.value = ""; draft(room, ""); } text.focus(); };
  const typing = document.activeElement?.id === "write";
  at.replaceChildren(form);
  if (typing) text.focus();
}

// -- Drafts: unibusctl keeps them, because the browser forgets this page --

const drafts = new Map(), unsaved = new Map(); // unsaved has requests, because a closing page cannot wait for their encryption
const unsent = new Set(); // messages that no room has yet: they count as drafts, so that they outlive this page
const draftOf = room => [...[...unsent].filter(m => m.room === room).map(m => m.text), drafts.get(room)].filter(Boolean).join("\n");
const markUnsaved = room => unsaved.set(room, prepare("/do/draft", { method: "POST", body: JSON.stringify({ room, text: draftOf(room) }) }));
let soon, stuck; // stuck: unibusctl has not taken a draft
function draft(room, text) {
  drafts.set(room, text);
  markUnsaved(room);
  clearTimeout(soon);
  soon = setTimeout(keep, 400);
}
function keep(how) {
  stuck = false;
  for (const [room, request] of unsaved) submit(request, how).catch(() => { markUnsaved(room); stuck ||= !!draftOf(room); });
  unsaved.clear();
}
addEventListener("pagehide", () => keep({ keepalive: true }));
addEventListener("beforeunload", e => { if (stuck || waits.size) e.preventDefault(); }); // only this tab has them

// begun shows what another page of the person has begun to write.
export function begun(text) {
  if (!text || drafts.has(here.room)) return;
  drafts.set(here.room, text);
  writing();
}

// -- Sending --

// The person's own messages that the room does not have yet are shown below all others. They
// stay when the person visits another room.
const waits = new Map(); // articles and their rooms
export const answered = new Set(); // rooms in which this tab has sent something that has not come back yet
export const own = el("div", { id: "own" });
export function pending() { own.replaceChildren(...[...waits].filter(([, where]) => where === here.room).map(([article]) => article)); }
function wait(article, where) {
  waits.set(article, where);
  pending();
  const box = $("#said");
  if (where === here.room && box) box.scrollTop = box.scrollHeight;
}

// waiting shows a message or file until the room has it. If sending fails, it stays
// with a button to try again, and with what instead returns for the fault. It also
// stays if doing returns a remark. ended is called once it is sent or discarded.
async function waiting(what, late, doing, room = here.room, instead = () => {}, ended = () => {}) {
  answered.add(room);
  const state = el("span", { class: "late" });
  const article = el("article", { class: "msg" }, el("b", {}, el("bdi", {}, here.top.me)), el("time", {}, time(Date.now())), el("p", {}, what, "\n", state));
  const soon = setTimeout(() => { state.textContent = late; wait(article, room); }, 700);
  const gone = () => { clearTimeout(soon); waits.delete(article); article.remove(); };
  try {
    const remark = await doing();
    gone(); ended();
    if (!remark || room !== here.room) return;
    state.replaceWith(el("span", { class: "soft", role: "status" }, remark));
    article.append(el("div", { class: "row" }, el("button", { class: "btn", onclick: gone }, "Dismiss")));
    own.append(article);
    article.scrollIntoView({ block: "nearest" });
  } catch (fault) {
    clearTimeout(soon); state.textContent = "";
    article.append(trouble(fault), el("div", { class: "row" }, instead(fault, gone),
      el("button", { class: "btn", onclick: () => { gone(); waiting(what, late, doing, room, instead, ended); } }, "Try again"), el("button", { class: "btn add drop", onclick: () => { gone(); ended(); } }, "Discard")));
    wait(article, room);
  }
}

// send sends the messages for a room one after the other. Otherwise they would occupy
// all connections of the browser while the cluster does not answer.
const sent = {};
function send(text) {
  const to = here.room, message = { room: to, text, id: crypto.randomUUID() };
  unsent.add(message);
  return waiting(text, "Not stored yet. It is kept here and will be retried automatically.", () => sent[to] = Promise.resolve(sent[to]).catch(() => {}).then(async () => { await act("say", message); }),
    to, undefined, () => { unsent.delete(message); draft(to, drafts.get(to) ?? ""); });
}

// -- Files --

// A file whose name is refused or taken can be stored under another one.
function upload(f, name = f.name, to = here.room) {
  const store = async () => (await (await call(`/rooms/${to}/files/${encodeURIComponent(name)}`, { method: "PUT", body: f })).json()).already && "The room already has this file, so nothing was changed.";
  return waiting(name, "On its way.", store, to, (fault, gone) => {
    if (!/invalid|conflict/.test(fault.code)) return;
    const other = el("input", { class: "name", value: fault.other_name ?? name, "aria-label": "Another name", autocomplete: "off" });
    return [other, el("button", { class: "btn", onclick: () => { gone(); upload(f, other.value, to); } }, "Store under this name")];
  });
}

// A pasted picture has the name image.png each time.
const stamp = () => new Date().toISOString().slice(0, 19).replace("T", " ").replaceAll(":", ".");
async function uploads(files) {
  const to = here.room;
  for (const f of [...files]) await upload(f, f.name === "image.png" ? `picture ${stamp()}.png` : f.name, to);
}

// Files can be dropped anywhere on the messages.
const may = e => mayChangeFiles() && e.dataTransfer?.types.includes("Files") && e.target.closest?.("#talk");
addEventListener("dragover", e => { if (may(e)) { e.preventDefault(); $("#talk").dataset.drop = ""; } });
addEventListener("dragleave", e => { if (!e.relatedTarget) delete $("#talk")?.dataset.drop; });
addEventListener("drop", e => {
  delete $("#talk")?.dataset.drop;
  if (may(e)) { e.preventDefault(); uploads(e.dataTransfer.files); }
});
