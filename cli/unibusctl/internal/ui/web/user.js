// The top of a user's page: their status, role and rooms, and the secrets that they still know after leaving.
import { lock, sentence, trouble, when } from "./dom.js";
import { consequences, ownersIn } from "./consequences.js";
import { el, foreign, hiddenSection, plural, soft } from "./parts.js";
import { remark } from "./rights.js";
import { credentialActions, secretButtons } from "./secrets.js";
import { statePlate } from "./status.js";
import { describeTopics } from "./topics.js";
import { groupsOf } from "./users.js";

/** @import {Note} from "./consequences.js" */
/** @import {Fault} from "./parts.js" */
/** @import {Topics} from "./topics.js" */
/** @import {SingleSignOn} from "./users.js" */
/**
 * @typedef {{room: string, role: string, encrypted: boolean, topics?: Topics, expires_at?: string, afterwards?: string}} Membership
 * @typedef {{handle: string, nkey: string, revision: number, role: string, role_group?: string, state: string, created_at: string,
 *   expires_at: string | null, revoked_at: string | null, revoked_by?: string, rotated_to: string | null, key_disabled?: boolean,
 *   hook?: string, rooms: Membership[], account?: SingleSignOn, secrets: Note[] | null, secrets_fault?: Fault, known: number,
 *   undecided: number}} UserDetail see userPage in user_page.go
 */

const maxNamedOwners = 3;

/** Continues a sentence that begins with the username. It returns "" for an active user. @param {UserDetail} user */
export function lossOfAccess(user) {
  if (user.rotated_to) return "has a new key, and this one is revoked";
  if (user.state === "active") return "";

  const state = user.state === "expired" ? "has expired" : "is " + user.state;
  const known = ownersIn(user.secrets).length;
  if (user.secrets_fault) return state + ", but may know credentials that still work";
  if (known) return `${state}, but may know ${plural(known, "credential")} that still ${known === 1 ? "works" : "work"}`;
  return state + ", and can't log in";
}

/** Returns the username, or words such as "hook backup of room alerts". @param {UserDetail} user */
export function titleOf({ handle, hook }) {
  const [room, name] = hook?.split("/") ?? [];
  return hook ? `hook ${name} of room ${room}` : handle;
}

/** Returns the headline of a webhook's or read token's page. @param {UserDetail} hook */
export const hookSummary = hook => sentence(`${titleOf(hook)} ${hook.state === "expired" ? "has expired" : "is " + hook.state}`);

/** @param {UserDetail} user */
function statusOf({ state, handle, created_at: created, revoked_at: revoked, revoked_by: revoker, hook }) {
  if (state !== "revoked" || !revoked) return [statePlate(state) || "active", remark(`${hook ? "created" : "joined"} ${when(created)}`)];
  return [statePlate(state), remark("since " + when(revoked) + (revoker ? ", by " + revoker : "")),
    el("a", { id: "user-audit", href: `#/happened/all/${handle}///access` }, "Audit entries")];
}

/** @param {UserDetail} user */
function expiryOf({ state, expires_at: end }) {
  if (!end) return "never";
  return state === "expired" ? "expired " + when(end) : when(end);
}

/** @param {Membership} m */
const showMembership = m => el("div", {}, m.room, " ", el("small", {}, m.role, m.topics && ", " + describeTopics(m.topics),
  m.expires_at && ` until ${when(m.expires_at)}`, m.afterwards && ", then " + m.afterwards), m.encrypted && [" ", lock()]);

/** @param {string} title @param {unknown[]} content */
const fact = (title, ...content) => el("div", {}, el("dt", {}, title), el("dd", {}, content));

/** Summarizes the credentials of others that an active user may know. @param {UserDetail} user */
function knownCredentials({ secrets, secrets_fault: fault }) {
  const title = "May also know";
  if (fault) return fact(title, "couldn't be checked");
  const owners = ownersIn(secrets);
  const names = [...new Set(owners)];
  const others = names.length > maxNamedOwners ? ` and ${names.length - maxNamedOwners} more` : "";
  return owners.length > 0 && fact(title, plural(owners.length, "credential"), remark("of " + names.slice(0, maxNamedOwners).join(", ") + others));
}

/** @param {UserDetail} user */
export function userFacts(user) {
  const isRevoked = user.state === "revoked";
  if (user.hook) {
    const [room] = user.hook.split("/");
    return el("dl", { class: "facts" }, fact("Status", statusOf(user)), !isRevoked && fact("Secret expires", expiryOf(user)),
      fact("Room", el("a", { href: "#/directory/" + room }, room)));
  }

  return el("dl", { class: "facts" },
    fact("Status", statusOf(user)),
    fact(isRevoked ? "Former role" : "Cluster role", user.role, user.role_group && remark("through the group " + user.role_group)),
    !isRevoked && fact("Login expires", expiryOf(user)),
    user.account && fact("Single sign-on groups", foreign(groupsOf(user.account)), remark("signed in " + when(user.account.signed_in_at))),
    fact("Key", el("code", {}, `${user.nkey.slice(0, 4)} ${user.nkey.slice(4, 8)} … ${user.nkey.slice(-4)}`),
      user.key_disabled && [" ", el("span", { id: "key-disabled", class: "plate" }, "disabled"), remark("Logs in only with tokens or workload logins.")]),
    user.state === "active" && knownCredentials(user),
    !isRevoked && fact("Rooms", user.rooms.length ? el("div", { class: "memberships" }, user.rooms.map(showMembership)) : soft("none")));
}

/** Returns the section that lists what a user without access may still know. @param {UserDetail | undefined} user @param {boolean} isAdmin */
export function secretsSection(user, isAdmin) {
  if (!user || user.state === "active" || user.rotated_to || user.hook) return hiddenSection("secrets");
  if (user.state !== "revoked" && !user.secrets?.length && !user.secrets_fault) return hiddenSection("secrets");
  const isKept = user.known > 0 && user.undecided === 0;
  const openTitle = user.state === "revoked" ? "Secrets that still need replacing" : "Secrets to replace if this user has left";
  const title = isKept ? "Secrets that an admin has chosen to keep" : openTitle;
  const none = el("div", { class: "nothing" }, "None. unibus knows of no working secret that this user created or saw.");
  const section = el("section", { id: "secrets", class: "part", "aria-label": title }, el("h2", {}, title),
    user.secrets_fault ? trouble(user.secrets_fault) : consequences(user.secrets, credential => credentialActions(credential, isAdmin)) || none,
    isAdmin && user.known > 0 && secretButtons(user, user.undecided > 0));
  keepUnfolded(section);
  return section;
}

/** Unfolds the secrets that are unfolded on screen, so that replacing one doesn't hide its next step. @param {HTMLElement} section */
function keepUnfolded(section) {
  const unfolded = new Set([...document.querySelectorAll("#secrets [open] > summary")].map(summary => summary.textContent));
  for (const details of section.querySelectorAll("details")) details.open ||= unfolded.has(details.firstChild?.textContent ?? "");
}
