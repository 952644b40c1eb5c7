// The members of a room: people first, then machines. Owners also see who is connected.
import { el as element, past } from "./dom.js";
import { sideList } from "./side_list.js";

/** @typedef {{nkey: string, handle: string, machine?: boolean}} Member */
/** @typedef {{state: "connected" | "offline" | "unknown", last_seen: string | null}} Presence */
/** @typedef {{members: Record<string, Presence>, silent: string[], failed?: boolean}} RoomPresence */

/** @type {(tag: string, props?: object, ...children: unknown[]) => HTMLElement} */
const el = element;

// With more members than this, a list shows only some, and has a search field.
const maxPeople = 50;
const maxMachines = 10;

/** @param {Member} member */
const nameOf = member => member.handle;

/**
 * Returns the line below a member's name that says whether they are connected.
 * @param {Presence | undefined} presence
 */
function presenceLine(presence) {
  if (!presence) return null;
  const { state, last_seen: seen } = presence;
  const lastSeen = seen ? ["seen ", past(seen), " ago"] : null;
  const text = state === "connected" ? state : state === "unknown" ? [state, lastSeen && ", ", lastSeen] : lastSeen ?? "not seen";
  return el("small", { class: "presence", data: { state } }, text);
}

/**
 * Returns the lists of people and of machines, and a warning if their presence is incomplete.
 * @template {Member} T
 * @param {{members: T[], presence?: RoomPresence}} view
 * @param {(member: T, presence: HTMLElement | null) => HTMLElement} render
 * @param {() => void} redraw
 */
export function memberLists({ members, presence }, render, redraw) {
  /** @param {T[]} some */
  const list = some => el("ul", {}, some.map(m => el("li", {}, render(m, presenceLine(presence?.members[m.nkey])))));
  const warning = presence?.failed ? "It is unknown who is connected: the cluster does not respond." :
    presence?.silent.length ? `${presence.silent.join(" and ")} did not respond, so it is unknown who is connected there.` : null;
  return {
    people: [warning && el("p", { class: "soft", role: "status" }, warning),
      sideList({ noun: "member", items: members.filter(m => !m.machine), limit: maxPeople, nameOf, draw: list, redraw })],
    machines: machineSection(members.filter(m => m.machine), presence, list, redraw),
  };
}

/**
 * Lists the machines, those that are not connected first.
 * @template {Member} T
 * @param {T[]} machines
 * @param {RoomPresence | undefined} presence
 * @param {(some: T[]) => HTMLElement} list
 * @param {() => void} redraw
 */
function machineSection(machines, presence, list, redraw) {
  if (!machines.length) return null;
  /** @param {T} m */
  const isConnected = m => presence?.members[m.nkey]?.state === "connected";
  const isTracked = machines.some(m => presence?.members[m.nkey]);
  const items = machines.toSorted((a, b) => Number(isConnected(a)) - Number(isConnected(b)));
  const count = isTracked ? `${machines.filter(isConnected).length} of ${machines.length} connected` : machines.length;
  return el("section", { id: "machines" }, el("h2", {}, "Machines: ", count),
    sideList({ noun: "machine", items, limit: maxMachines, nameOf, draw: list, redraw }));
}
