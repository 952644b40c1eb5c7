// A room as a broker shows it: a table of messages by topic, or of the current values of a state room.
import { put, trouble } from "./dom.js";
import { act } from "./call.js";
import { button, count, el, exactTime, foreign, sizeOf, table, valueOf } from "./parts.js";
import { payload } from "./payload.js";
import { downloadOf } from "./room_payload.js";

/** @import {Column, Grant, Update} from "./parts.js" */
/** @import {Message} from "./payload.js" */
/** @typedef {{messages: Message[], total: number, place: number}} Inspection */

/** @type {Grant | undefined} */
let grant;
let filter = "";
let isPaused = false;
/** The newest table, which a pause holds back. It is sent only once, maybe before its place exists. @type {Update<Inspection> | undefined} */
let latest;
let latestAddress = "";

/**
 * Returns the parts of the room's page below its title.
 * @param {Grant} room
 * @param {string} topics the filter
 */
export function begin(room, topics) {
  grant = room;
  filter = topics;
  isPaused = false;
  if (latestAddress !== location.hash) latest = undefined;
  queueMicrotask(() => latest && heard(latest));
  /** @param {SubmitEvent & {target: HTMLFormElement}} e */
  const onsubmit = e => {
    e.preventDefault();
    location.hash = `#/rooms/${room.room}/topics/${encodeURIComponent(valueOf(e.target, "filter"))}`;
  };
  return [
    el("div", { id: "inspector", class: "inspector console", tabIndex: 0, role: "region", "aria-label": "Messages by topic" },
      el("form", { class: "row", role: "search", onsubmit },
        el("input", { id: "topic-filter", name: "filter", value: filter, placeholder: "Topic, such as orders.>", "aria-label": "Topic filter", autocomplete: "off" }),
        el("button", { class: "btn" }, "Filter"), pauseButton()),
      el("div", { id: "inspection" }, el("p", { class: "nothing" }, "Loading…"))),
    room.role !== "reader" && (!room.topics || Boolean(room.topics.publish?.length)) && publisher(room),
  ];
}

function pauseButton() {
  const toggle = button("pause-messages", "Pause", () => {
    isPaused = !isPaused;
    toggle.textContent = isPaused ? "Resume" : "Pause";
    toggle.classList.toggle("main", isPaused);
    if (latest) heard(latest);
  });
  return toggle;
}

/** @param {Grant} grant */
function publisher({ room, state, topics }) {
  const outcome = el("section", { id: "published", class: "soft", role: "status" },
    state && "Publishing permanently replaces your previous value of the topic. ", topics && `You may publish on ${topics.publish?.join(", ")}.`);
  /** The last message, if it may or may not be stored. Sent again, it keeps its ID. @type {{topic: string, text: string, id: string} | undefined} */
  let failed;
  const send = el("button", { class: "btn main" }, "Publish");
  /** @param {SubmitEvent & {target: HTMLFormElement}} e */
  const onsubmit = async e => {
    e.preventDefault();
    const topic = valueOf(e.target, "topic");
    const text = String(new FormData(e.target).get("payload"));
    const id = failed?.topic === topic && failed.text === text ? failed.id : crypto.randomUUID();
    send.toggleAttribute("disabled", true);
    try {
      const { seq } = await act("publish", { room, topic, text, id });
      failed = undefined;
      outcome.replaceChildren(seq ? `Stored as message ${seq}, on ${topic}.` : `Published on ${topic}.`);
    } catch (fault) {
      failed = { topic, text, id };
      outcome.replaceChildren(trouble(fault));
    }
    send.toggleAttribute("disabled", false);
  };
  return el("form", { id: "publisher", class: "publisher", onsubmit },
    el("input", { name: "topic", required: true, placeholder: "Topic", "aria-label": "Topic", autocomplete: "off" }),
    el("textarea", { name: "payload", rows: 1, placeholder: "Payload", "aria-label": "Payload", autocomplete: "off" }), send, outcome);
}

/** Says which messages the table can have. @param {Grant} room @param {Inspection} shown */
function scope(room, { messages, total }) {
  if (room.state && total > messages.length) return `The first ${count(messages.length)} of ${count(total)} values. Use a filter to find the others.`;
  if (room.state) return total ? "The current value of each topic." : "No topic has a value.";
  const found = messages.length ? `The newest ${count(messages.length)}` : "No message";
  if (!room.durable) return found + " since unibusctl ui began. The room stores nothing.";
  return found + (filter ? " with this topic" : "") + (filter && room.encrypted ? ", among the last 100 of the room." : ".");
}

/** @param {Update<Inspection>} update */
export function heard(update) {
  latest = update;
  latestAddress = location.hash;
  const room = grant;
  if (isPaused || !room || !document.getElementById("inspection")) return;
  if (!update.data) return put(el("div", { id: "inspection" }, trouble(update.fault)));
  /** @type {Column<Message>[]} */
  const columns = [
    { title: "Topic", cell: m => el("code", {}, foreign(m.topic)) },
    { title: room.state ? "Value" : "Payload", class: "rest", cell: m => payload(`payload-${room.room}-${m.seq || m.n}`, m, downloadOf(room.room, m)) },
    { title: "Sender", class: "wide", cell: m => foreign(m.name) },
    { title: "Size", class: "n wide", cell: m => sizeOf(m.size) },
    { title: room.state ? "Changed" : "Time", class: "n wide", cell: m => exactTime(m.at) },
  ];
  if (room.durable) columns.push({ title: "Number", class: "n wide", cell: m => String(m.seq) });
  const { messages, place } = update.data;
  put(el("div", { id: "inspection" }, el("p", { class: "soft" }, scope(room, update.data)), messages.length > 0 && table(columns, messages)));
  // A state room has no conversation in which its changes would be read.
  if (room.state && !filter && !document.hidden) act("read", { room: room.room, place }).catch(() => {});
}
