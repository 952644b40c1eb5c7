// The table of all users on the people page.
import { when } from "./dom.js";
import { el, foreign, showList, soft } from "./parts.js";
import { byTime } from "./sorting.js";

/**
 * @typedef {{groups: string[], lacks_at?: string}} SingleSignOn
 * @typedef {{server: string, since: string}} Connection
 * @typedef {{handle: string, role: string, status: string, machine?: boolean, hook?: string, expires_at?: string | null,
 *   account?: SingleSignOn, on: Connection[] | null}} User
 */

/** Returns a username, or the name and room of a hook. @param {User} user */
export function nameOf(user) {
  const [room, hook] = user.hook?.split("/") ?? [];
  return hook ? [foreign(hook), el("small", {}, " hook of " + room)] : [foreign(user.handle), user.machine && el("small", {}, " machine")];
}

/** @param {{expires_at?: string | null}} user */
export const hasExpired = user => Boolean(user.expires_at) && Number(byTime(user.expires_at)) < Date.now();

/** Lists the single sign-on groups from which a user gets their rooms. @param {SingleSignOn} sso */
export const groupsOf = sso => (sso.groups.join(", ") || "no group that grants room access") + (sso.lacks_at && sso.groups.length ? "; no longer reported by the provider" : "");

/** @param {User} user */
const connectedSince = user => user.on?.length ? Math.min(...user.on.map(c => Date.parse(c.since))) : null;

/** @param {User} user */
function connectionsOf(user) {
  if (!user.on?.length) return soft(user.hook ? "by HTTP" : "no");
  return `${[...new Set(user.on.map(c => c.server))].join(" and ")}, since ${when(connectedSince(user))}`;
}

/** @param {User} user */
function expiryOf(user) {
  if (user.status !== "active") return el("span", { class: "plate" }, user.status);
  if (hasExpired(user)) return el("span", { class: "plate warn" }, "expired " + when(user.expires_at));
  return user.expires_at && when(user.expires_at);
}

/** @param {User[]} users @param {unknown} below */
export function showUsers(users, below) {
  showList({
    id: "users", title: "Users", rows: users, words: u => `${u.handle} ${u.hook ?? ""}`, empty: "There are no users.", below,
    columns: [
      { title: "Name", cell: u => el("a", { href: "#/people/" + u.handle, data: { row: "" } }, nameOf(u)), sort: u => u.hook?.split("/")[1] ?? u.handle },
      { title: "Role", class: "wide", cell: u => u.role, sort: u => u.role },
      { title: "Connected", cell: connectionsOf, sort: connectedSince },
      { title: "Expires", cell: u => [expiryOf(u), u.account && el("small", {}, " SSO groups: ", foreign(groupsOf(u.account)))], sort: u => byTime(u.expires_at) },
    ],
  });
}
