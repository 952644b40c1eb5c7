// All rooms of the cluster with their members, and without their messages.
import { when } from "./dom.js";
import { count, el, foreign, forgetPlaces, headline, layOut, plural, rowLink, showList, sizeOf, soft, unavailable } from "./parts.js";
import { statePlate, userStateOf } from "./status.js";
import { describeTopics } from "./topics.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Topics} from "./topics.js" */
/**
 * @typedef {{room: string, status: string, durable: boolean, encrypted: boolean, description: string, reserved: number, created_at: string,
 *   retention: {state?: boolean, jobs?: boolean} | null}} Room
 * @typedef {{handle: string, nkey: string, role: string, machine?: boolean, hook?: string, expires_at?: string, topics?: Topics,
 *   user_status: string, user_expired?: boolean}} Member
 * @typedef {{rooms?: (Room & {members: number})[], room?: Room & {members: Member[] | null}}} Page
 */

export const under = "rooms";
/** @param {Top} top */
export const forbidden = top => !top.inspects;

/** @param {HTMLElement} main */
export function show(main) {
  forgetPlaces("directory");
  layOut(main, "directory");
}

/** @param {Room} room */
function kindOf(room) {
  const kind = room.retention?.state ? "state" : room.retention?.jobs ? "jobs" : room.durable ? "durable" : "plain";
  return kind + (room.encrypted ? ", encrypted" : "");
}

/** @param {Update<Page>} update @param {Top} top */
export function heard({ is, data, fault }, top) {
  if (is !== "directory") return;
  const own = new Map(top.rooms.map(r => [r.room, r.role]));
  if (data?.rooms) showRooms(data.rooms, own);
  else if (data?.room) showMembers(data.room, data.room.members ?? [], own.has(data.room.room));
  else unavailable("This is not available.", fault, "directory");
}

/** @param {(Room & {members: number})[]} rooms @param {Map<string, string>} own the user's roles */
function showRooms(rooms, own) {
  headline(`${plural(rooms.length, "room")}. You are in ${count(rooms.filter(r => own.has(r.room)).length)}.`);
  showList({
    id: "directory", title: "Rooms", rows: rooms, words: r => `${r.room} ${kindOf(r)} ${r.status} ${r.description}`, empty: "Nobody has created a room yet.",
    columns: [
      { title: "Room", sort: r => r.room, cell: r => [rowLink("directory/" + r.room, r.room), " ", r.status !== "active" && el("span", { class: "plate" }, r.status)] },
      { title: "Kind", sort: kindOf, cell: kindOf },
      { title: "Description", class: "text wide", cell: r => foreign(r.description) },
      { title: "Your role", class: "wide", sort: r => own.get(r.room), cell: r => own.get(r.room) ?? soft("none") },
      { title: "Members", class: "n", sort: r => r.members, cell: r => count(r.members) },
      { title: "Reserved", class: "n wide", sort: r => r.reserved, cell: r => r.reserved ? sizeOf(r.reserved) : soft("–") },
    ],
  });
}

/** @param {Room} room @param {Member[]} members @param {boolean} isMember */
function showMembers(room, members, isMember) {
  headline(`${room.room} has ${plural(members.length, "member")}.`,
    isMember ? el("a", { href: "#/rooms/" + room.room }, "Open the room") : soft("Only members see its messages, files and queues."));
  showList({
    id: "directory", title: "Members", rows: members, words: m => `${m.handle} ${m.role}`, empty: "The room has no members.",
    columns: [
      { title: "Member", sort: m => m.hook ?? m.handle, cell: m => [rowLink("people/" + m.handle, m.hook ?? m.handle), m.hook ? soft(" hook") : m.machine && soft(" machine"), " ", statePlate(userStateOf(m))] },
      { title: "Role", sort: m => m.role, cell: m => m.role + (m.expires_at ? " until " + when(m.expires_at) : "") },
      { title: "Topics", class: "text", cell: m => m.topics ? describeTopics(m.topics) : "all" },
    ],
  });
}
