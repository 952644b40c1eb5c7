// The table of all users on the people page.
import { put, when } from "./dom.js";
import { filterBar, matchesFilters } from "./filters.js";
import { ago, el, foreign, showFirstPage, showList, soft } from "./parts.js";
import { remark } from "./rights.js";
import { byAge } from "./sorting.js";
import { statePlate } from "./status.js";

/**
 * @typedef {{groups: string[] | null, signed_in_at: string, lacks_at?: string}} SingleSignOn
 * @typedef {{handle: string, role: string, state: string, machine?: boolean, hook?: string, expires_at?: string | null,
 *   account?: SingleSignOn, accounts: string[], connected: boolean, last_seen: string | null}} User
 */

const lastSeenNote = "Last seen covers open connections, login tokens, single sign-on and the members of up to five rooms that you own. " +
  "Someone may have logged in with their key more recently.";

/** Draws the list from the newest users, because a filter that put has kept was made with older ones. */
let drawList = () => {};

/** Returns a username, or the name and room of a hook. @param {{handle: string, hook?: string, machine?: boolean}} user */
export function nameOf(user) {
  const [room, hook] = user.hook?.split("/") ?? [];
  return hook ? [foreign(hook), el("small", {}, " hook of " + room)] : [foreign(user.handle), user.machine && el("small", {}, " machine")];
}

/** Lists the single sign-on groups from which a user gets their access. @param {SingleSignOn} sso */
export function groupsOf({ groups, lacks_at: lacksAt }) {
  if (!groups?.length) return "no group that grants access";
  return groups.join(", ") + (lacksAt ? "; no longer reported by the provider" : "");
}

/** @param {User} user */
const statusOf = ({ state, expires_at: end }) => [statePlate(state) || "active", end && state === "active" && soft(" until " + when(end))];

/** @param {User} user */
const lastSeenOf = user => user.connected ? "connected" : ago(user.last_seen, "unknown");

/** @param {User} user */
const nameCell = user => [el("a", { href: "#/people/" + user.handle, data: { row: "" } }, nameOf(user)),
  user.accounts.length > 0 && el("span", { class: "remark instead-of-wide" }, user.accounts.join(", "))];

/** @param {User[]} users @param {unknown} below */
export function showUsers(users, below) {
  drawList = () => showList({
    id: "users", title: "Users", rows: users.filter(matchesFilters), empty: "No user matches these filters.", below: [remark(lastSeenNote), below],
    words: u => [u.handle, u.hook, ...u.accounts, ...u.account?.groups ?? []].join(" "),
    columns: [
      { title: "Name", cell: nameCell, sort: u => u.hook?.split("/")[1] ?? u.handle },
      { title: "Status", cell: statusOf, sort: u => `${u.state} ${u.expires_at ?? "never"}` },
      { title: "Role", class: "narrow", cell: u => u.state === "revoked" ? soft("was " + u.role) : u.role, sort: u => u.role },
      { title: "Accounts", class: "wide text", cell: u => u.accounts.join(", ") || soft("–"), sort: u => u.accounts.join() },
      { title: "Groups", class: "wide text", cell: u => u.account ? foreign(groupsOf(u.account)) : soft("–"), sort: u => u.account?.groups?.join() },
      { title: "Last seen", class: "wide", cell: lastSeenOf, sort: u => u.connected ? -Number.MAX_SAFE_INTEGER : byAge(u.last_seen) },
    ],
  });
  put(filterBar(users, () => {
    showFirstPage("users");
    drawList();
  }));
  drawList();
}
