// The table of all users on the people page.
import { put, trouble, when } from "./dom.js";
import { filterBar, matchesFilters, readAddress, searchText, select } from "./filters.js";
import { ago, count, el, foreign, plural, setSearch, showFirstPage, showList, silentNodes, soft } from "./parts.js";
import { remark } from "./rights.js";
import { byAge } from "./sorting.js";
import { statePlate } from "./status.js";

/** @import {Update} from "./parts.js" */
/**
 * @typedef {{groups: string[] | null, signed_in_at: string, seen_at: string, lacks_at?: string}} SingleSignOn
 * @typedef {{nkey: string, handle: string, role: string, state: string, machine?: boolean, hook?: string, expires_at?: string | null,
 *   account?: SingleSignOn, accounts: string[]}} User
 * @typedef {{connected: Record<string, boolean>, last_seen: Record<string, string>, missing: string[]}} Activity see userActivity in last_seen.go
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

/** Returns the time of a user's last known activity. @param {User} user @param {Activity} activity */
function lastSeenOf(user, activity) {
  const [seen, signedIn] = [activity.last_seen[user.nkey], user.account?.seen_at];
  return !seen || (signedIn && Date.parse(signedIn) > Date.parse(seen)) ? signedIn : seen;
}

/** @param {Update<Activity>} [update] absent until it has arrived @returns {import("./parts.js").Column<User>} */
function lastSeenColumn(update) {
  const activity = update?.data;
  const column = { title: "Last seen", class: "wide" };
  if (!activity) return { ...column, sort: () => null, cell: () => soft(update ? "unknown" : "loading…") };
  return {
    ...column,
    sort: u => activity.connected[u.nkey] ? -Number.MAX_SAFE_INTEGER : byAge(lastSeenOf(u, activity)),
    cell: u => activity.connected[u.nkey] ? "connected" : ago(lastSeenOf(u, activity), "unknown"),
  };
}

/** Counts the active people and machines and, if it is known, how many are connected. @param {User[]} users @param {Activity} [activity] */
export function countUsers(users, activity) {
  const active = users.filter(u => u.state === "active" && !u.hook);
  const machines = active.filter(u => u.machine);
  /** @param {User[]} group @param {string} noun */
  const describe = (group, noun) => plural(group.length, noun) + (activity ? `, ${count(group.filter(u => activity.connected[u.nkey]).length)} connected` : "");
  return describe(active.filter(u => !u.machine), "active user") + (machines.length ? "; " + describe(machines, "machine") : "");
}

/** @param {User} user */
const nameCell = user => [el("a", { href: "#/people/" + user.handle, data: { row: "" } }, nameOf(user)),
  user.accounts.length > 0 && el("span", { class: "remark instead-of-wide" }, user.accounts.join(", "))];

/** @param {User[]} users @param {Update<Activity>} [activity] absent until it has arrived */
export function showUsers(users, activity) {
  const below = [
    remark(lastSeenNote),
    activity?.data && silentNodes(activity.data.missing, "who is connected there is not known"),
    activity?.fault && [el("p", { class: "soft" }, "It is unknown who is connected."), trouble(activity.fault)],
  ];
  drawList = () => {
    put(filterBar(users, startOver));
    setSearch("users", searchText());
    showList({
      id: "users", title: "Users", rows: users.filter(matchesFilters), empty: "No user matches these filters.", below,
      words: u => [u.handle, u.hook, ...u.accounts, ...u.account?.groups ?? []].join(" "),
      onsearch: text => {
        select("search", text);
        startOver();
      },
      columns: [
        { title: "Name", cell: nameCell, sort: u => u.hook?.split("/")[1] ?? u.handle },
        { title: "Status", cell: statusOf, sort: u => `${u.state} ${u.expires_at ?? "never"}` },
        { title: "Role", class: "narrow", cell: u => u.state === "revoked" ? soft("was " + u.role) : u.role, sort: u => u.role },
        { title: "Accounts", class: "wide text", cell: u => u.accounts.join(", ") || soft("–"), sort: u => u.accounts.join() },
        { title: "Groups", class: "wide text", cell: u => u.account ? foreign(groupsOf(u.account)) : soft("–"), sort: u => u.account?.groups?.join() },
        lastSeenColumn(activity),
      ],
    });
  };
  readAddress();
  drawList();
}

function startOver() {
  showFirstPage("users");
  drawList();
}
