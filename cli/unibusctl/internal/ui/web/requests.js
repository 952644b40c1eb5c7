// Access requests: asking for a role in a room, and deciding the requests of others.
import { choice, field, lasts, sentence, when } from "./dom.js";
import { act } from "./call.js";
import { afterAdding } from "./membership.js";
import { ask, button, el, foreign, reveal, valueOf } from "./parts.js";

/** @import {Fault, Update} from "./parts.js" */
/** @typedef {{room: string, handle: string, role: string, seconds: number, why: string, at: string}} Request */

const durations = { 1: "an hour", 2: "2 hours", 8: "8 hours", 24: "a day", 168: "a week", 720: "30 days" };

/** The requests that the user may decide, or why they are unknown. @type {{list: Request[], fault?: Fault}} */
export const pending = { list: [] };

/** @param {Update<Request[]>} update */
export function heard({ data, fault }) {
  pending.list = data ?? [];
  pending.fault = fault;
}

/** Returns a button that opens the form for a request. @param {string} id @param {string} label @param {string} [room] */
export const requestButton = (id, label, room) => button(id, label, () => requestAccess(room), "add");

/** @param {string} [room] */
function requestAccess(room) {
  ask({
    title: room ? "Request access to " + room : "Request access to a room", yes: "Request",
    text: "An owner of the room has 12 hours to approve. You aren't told if they deny the request, or if the room doesn't exist. " +
      "You can make five requests in 12 hours.",
    fields: [
      !room && field("Room", el("input", { name: "room", required: true, autocomplete: "off" })),
      field("Role", choice("role", { reader: "reader", writer: "writer" }, "writer")),
      field("For how long", choice("hours", durations, "2")),
      field("Reason", el("input", { name: "why", maxLength: 200, autocomplete: "off" })),
    ],
    act: async (form, out) => {
      const hasRole = await act("ask", {
        room: room ?? valueOf(form, "room"), role: valueOf(form, "role"), for: Number(valueOf(form, "hours")), text: valueOf(form, "why"),
      });
      return reveal(form, out, el("p", { role: "status" }, hasRole ? "You have this access now." : "Your request is sent. You get access when an owner approves it."));
    },
  });
}

/** @param {Request} request */
const wish = ({ role, seconds }) => `${role} for ${lasts(seconds * 1000)}`;

/** @param {Request} request */
const reason = ({ why }) => why !== "" && el("p", {}, "Their reason: ", el("q", {}, foreign(why)));

/** @param {Request} request */
function approve(request) {
  const { room, handle, role, seconds, at } = request;
  ask({
    title: `Let ${handle} into ${room}?`, yes: "Approve", fields: [reason(request)],
    text: `${handle} becomes a ${role} immediately, until ${when(Date.now() + seconds * 1000)}. ` +
      "Unless the room is encrypted, they can also read and copy the messages and files that it already has.",
    act: async (form, out) => {
      const remarks = afterAdding(await act("admit", { room, user: handle, at }));
      return remarks.length > 0 && reveal(form, out, remarks);
    },
  });
}

/** @param {Request} request */
function deny(request) {
  const { room, handle } = request;
  ask({
    title: `Deny the request of ${handle} for ${room}?`, yes: "Deny", keep: "Keep", bad: true, fields: [reason(request)],
    text: "They aren't notified, and you can't approve this request later.",
    act: async () => { await act("refuse", { room, user: handle }); },
  });
}

/** @param {Request} request */
const entry = request => el("li", { class: "asked" },
  el("span", {}, el("span", {}, el("b", {}, foreign(request.handle)), ` in ${request.room}`, el("small", {}, wish(request)),
    request.why !== "" && el("small", {}, el("q", {}, foreign(request.why))))),
  el("span", { class: "row", data: { at: request.at } },
    button(`approve-${request.room}-${request.handle}`, "Approve", () => approve(request)),
    button(`deny-${request.room}-${request.handle}`, "Deny", () => deny(request), "add")));

/** Returns the part of the room list with the requests, if there are any. */
export function requestList() {
  const heading = el("h2", {}, "Access requests");
  if (pending.fault) return [heading, el("p", { class: "soft" }, "Unknown. ", foreign(sentence(pending.fault.say)))];
  return pending.list.length > 0 && [heading, el("ul", { id: "requests" }, pending.list.map(entry))];
}
