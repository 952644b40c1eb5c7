// The fleets page: reusable invites with their hosts, and who is absent.
import { choice, cmd, field, when } from "./dom.js";
import { act } from "./call.js";
import { accountFields } from "./invite.js";
import { withdrawButton } from "./open_invites.js";
import { age, ask, button, count, el, headline, layOut, plural, reveal, rowLink, showList, silentNodes, soft, unavailable, userTabs, valueOf } from "./parts.js";
import { remark, showRights } from "./rights.js";
import { byAge, byTime } from "./sorting.js";
import { describeTopics, readTopics, topicFields } from "./topics.js";

/** @import {Column, Top, Update} from "./parts.js" */
/** @import {Rights} from "./rights.js" */
/** @import {Topics} from "./topics.js" */
/**
 * @typedef {{id: string, status: string, state: string, uses?: number, expires_at: string, reusable: {handles: string, max_uses: number},
 *   rooms: {room: string, role: string, topics?: Topics}[], grants: {app_account: string, rights: Rights}[] | null, withdrawal: string}} Invite
 * @typedef {{handle: string, invite: string, state: string, node: string, last_seen: string | null}} Host
 * @typedef {{invites: Invite[], hosts: Host[], missing: string[]}} Page
 */

const sections = ["invites", "hosts"];
export const under = "people";
/** @param {Top} top */
export const forbidden = top => !top.inspects;

/** @param {HTMLElement} main */
export function show(main) {
  layOut(main, ...sections);
  main.prepend(userTabs("fleets"));
}

/** @param {Update<Page>} update @param {Top} top */
export function heard(update, top) {
  if (update.is !== "fleets") return;
  if (!update.data) return unavailable("The fleets are not available.", update.fault, ...sections);
  const { invites, hosts, missing } = update.data;
  const absent = hosts.filter(h => h.state === "absent").length;
  const connected = hosts.filter(h => h.state === "connected").length;
  const summary = [plural(hosts.length, "host"), ", ", el("span", { class: "also" }, `${count(connected)} connected`, absent ? `, ${count(absent)} absent.` : ".")];
  headline(hosts.length ? summary : "No host has joined yet.", top.admin && button("new-fleet", "Create a reusable invite", create, "main"));
  showInvites(invites, hosts, top);
  const patterns = new Map(invites.map(i => [i.id, i.reusable.handles]));
  showList({
    id: "hosts", title: "Hosts", rows: hosts, words: h => `${h.handle} ${h.state} ${h.node}`,
    empty: "Hosts that join with a reusable invite are listed here, offline hosts first.", below: silentNodes(missing, "who is connected there is not known"),
    columns: [
      { title: "Host", sort: h => h.handle, cell: h => rowLink("people/" + h.handle, h.handle) },
      { title: "State", sort: h => h.state, cell: h => h.state === "connected" ? "connected to " + h.node : el("span", { class: "plate" + (h.state === "absent" ? " warn" : "") }, h.state) },
      { title: "Invite", class: "wide", sort: h => patterns.get(h.invite), cell: h => patterns.get(h.invite) ?? soft("–") },
      { title: "Absent for", class: "n", sort: h => byAge(h.last_seen), cell: h => age(h.last_seen) },
    ],
  });
}

/** Shows a state such as "invalidated: REASON" as a label, with any reason below it. @param {Invite} invite */
function stateOf({ state }) {
  const [label, ...reason] = state.split(": ");
  return state !== "open" && [el("span", { class: "plate" }, label), reason.length > 0 && remark(reason.join(": "))];
}

/** @param {Invite[]} invites @param {Host[]} hosts @param {Top} top */
function showInvites(invites, hosts, top) {
  /** @param {Invite} invite */
  const hostsOf = invite => hosts.filter(h => h.invite === invite.id);
  /** @type {Column<Invite>[]} */
  const columns = [
    { title: "Handles", sort: i => i.reusable.handles, cell: i => [el("code", {}, i.reusable.handles), " ", stateOf(i)] },
    { title: "Access", class: "wide", cell: i => [
      i.rooms.map(r => el("div", {}, r.room, " ", soft(r.role + (r.topics ? ", " + describeTopics(r.topics) : "")))),
      i.grants?.map(g => el("div", {}, "account " + g.app_account, " ", showRights(g.rights)))] },
    { title: "Uses", class: "n", sort: i => i.uses ?? 0, cell: i => `${count(i.uses ?? 0)} of ${count(i.reusable.max_uses)}` },
    { title: "Hosts", class: "n wide", sort: i => hostsOf(i).length, cell: i => count(hostsOf(i).length) },
    { title: "Absent", class: "n", sort: i => hostsOf(i).filter(h => h.state === "absent").length, cell: i => count(hostsOf(i).filter(h => h.state === "absent").length) },
    { title: "Valid until", class: "n wide", sort: i => i.status === "open" ? byTime(i.expires_at) : null, cell: i => i.status === "open" ? when(i.expires_at) : soft("–") },
  ];
  if (top.admin) columns.push({ title: "", class: "acts", cell: i => i.status === "open" && withdrawButton(i, i.reusable.handles) });
  showList({
    id: "invites", title: "Reusable invites", rows: invites, columns, words: i => `${i.reusable.handles} ${i.id} ${i.state}`,
    empty: "With a reusable invite, many hosts enrol themselves, each with a key of its own.",
  });
}

/** Returns the fields for a room, which may stay empty, and for the hosts' role and topics in it. */
function roomFields() {
  const room = /** @type {HTMLInputElement} */ (el("input", { name: "room", autocomplete: "off" }));
  const details = el("div", { class: "pair", hidden: true }, field("Role there", choice("role", { writer: "writer", reader: "reader" }, "writer")), topicFields());
  room.oninput = () => { details.hidden = !room.value.trim(); };

  /** @param {HTMLFormElement} form */
  const read = form => details.hidden ? [] : [{ room: room.value.trim(), role: valueOf(form, "role"), ...readTopics(form) }];
  return { elements: [field("Room that they join (optional)", room), details], read };
}

function create() {
  const handles = /** @type {HTMLInputElement} */ (el("input", { name: "handles", required: true, placeholder: "web-*", autocomplete: "off" }));
  const accounts = accountFields(handles);
  const room = roomFields();
  const parts = el("div", { class: "permissions" },
    el("div", { class: "pair" }, field("Handles of the hosts", handles),
      field("Uses", el("input", { name: "uses", type: "number", required: true, min: 1, value: 10 })),
      field("Valid for", choice("hours", { 24: "a day", 720: "30 days", 8760: "a year" }, "24"))),
    accounts.elements, room.elements);
  ask({
    title: "Create a reusable invite", yes: "Create invite", fields: [parts],
    act: async (form, out) => {
      const reusable = { handles: handles.value.trim(), max_uses: Number(valueOf(form, "uses")) };
      const made = await act("invite", { reusable, role: "member", valid_for: Number(valueOf(form, "hours")), rooms: room.read(form), ...accounts.read() });
      parts.remove();
      return reveal(form, out, el("p", {}, `Each host runs this line. It is shown only now, and valid until ${when(made.until)}.`), cmd(made.line));
    },
  });
}
