// Grants: those of one account by user, or those of one user by account.
import { when } from "./dom.js";
import { act } from "./call.js";
import { ask, button, dangerButton, el, foreign, rowLink, showList, soft } from "./parts.js";
import { change, showPreview } from "./consequences.js";
import { editPermissions, grantAccess } from "./grant.js";
import { describeUse } from "./in_use.js";
import { inviteButton } from "./invite.js";
import { onboardButton } from "./onboarding.js";
import { withdrawButton } from "./open_invites.js";
import { fixedPreview, pinnedWarning } from "./preview.js";
import { remark, showRights } from "./rights.js";
import { byTime } from "./sorting.js";
import { mayManage, mayView, owns } from "./standing.js";
import { statePlate, userStateOf } from "./status.js";

/** @import {Column, Top} from "./parts.js" */
/** @import {Period} from "./periods.js" */
/** @import {Form} from "./permissions.js" */
/** @import {Rights} from "./rights.js" */
/**
 * @typedef {{app_account: string, nkey: string, handle: string, rights: Rights, form: Form, periods: Period[], user_status: string,
 *   user_expired?: boolean, expires_at: string | null, default: boolean, granted_by: string, max_connections?: number, ended?: boolean,
 *   limited?: boolean, owner?: boolean, delegated?: boolean, home?: boolean, machine?: boolean}} Access
 * @typedef {{kind: string, name: string, rights: Rights, state?: string, expires_at?: string, id?: string, home?: boolean,
 *   withdrawal?: string}} Source a group or an open invite
 */

/** @param {string | null} at */
export const expiry = at => at ? when(at) : soft("never");

/**
 * Returns the first column of a list: the user on an account's page, and the account on a user's page.
 * @param {string} account the one whose page is shown, if any
 * @param {Top} top
 * @param {Access[]} grants tell which users are suspended or expired
 * @returns {Column<{handle: string, nkey: string, app_account?: string}>}
 */
export function ownerColumn(account, top, grants) {
  if (!account) return { title: "Account", class: "handle", sort: row => row.app_account, cell: row => row.app_account ? rowLink("accounts/" + row.app_account, row.app_account) : "the rooms" };
  const states = new Map(grants.map(g => [g.nkey, userStateOf(g)]));
  return { title: "User", class: "handle", sort: row => row.handle, cell: row => [top.inspects ? rowLink("people/" + row.handle, row.handle) : row.handle, " ",
    statePlate(states.get(row.nkey) ?? "active")] };
}

/** A revoked user's grants are still on record, but give no access. @param {Access} grant */
export const hasEnded = grant => grant.ended || grant.user_status === "revoked";

/** @param {Access} grant */
const isEverOwner = grant => grant.periods.some(p => p.described?.name === "owner");

/** Returns the words that say who controls a grant. @param {Access} grant */
const marksOf = grant => hasEnded(grant) ? [] : [grant.owner && "owner", grant.home && "home user", grant.delegated && "delegated"].filter(mark => typeof mark === "string");

const marksExplained = "Owners manage who has access. A home user can use only this account. Owners can change a delegated grant freely, " +
  "but can only narrow or end the others.";

/** @param {Access} grant */
function permissionsOf(grant) {
  if (hasEnded(grant)) return [el("span", { class: "plate" }, "ended"), remark((grant.limited ? "limits: " : "was: ") + grant.rights.summary)];
  const state = userStateOf(grant);
  const remarks = [
    state !== "active" && "can't be used while the user is " + state, grant.granted_by === "sso" && "through a group", grant.default && "default account",
    grant.max_connections && `at most ${grant.max_connections} connections`,
  ].filter(Boolean);
  const later = grant.periods.slice(1).map(p => el("div", { class: "later" }, el("b", {}, `From ${when(p.from)}: `), foreign(p.described?.summary ?? "")));
  return [showRights(grant.rights), later, remarks.length > 0 && remark(remarks.join("; "))];
}

/** @param {Source} source */
const sourceName = ({ kind, name, state = "open" }) => [foreign(name), " ", el("span", { class: "plate" }, kind), state !== "open" && remark(state)];

/** @param {Source} source */
const sourceExpiry = source => soft(source.expires_at ? "if not used by " + when(source.expires_at) : "on leaving the group");

/** Returns when the user loses all access to the account, which may be after their current permissions expire. @param {Access} grant */
const endOf = grant => grant.periods.at(-1)?.expires_at ?? null;

/** @param {Access} grant */
const grantExpiry = grant => [expiry(endOf(grant)), grant.periods.length > 1 && remark(`but changes ${when(grant.expires_at)}`)];

/** Updates a grant's row without waiting for the next poll. @type {(saved: Access) => void} */
let showSaved = () => {};

/** @param {Access} grant @param {Top} top */
const grantButtons = (grant, top) => [
  (top.admin || userStateOf(grant) === "active") &&
    button(`edit-${grant.nkey}-${grant.app_account}`, "Change permissions", () => editPermissions(grant, top, saved => showSaved(saved)), "small"),
  dangerButton(`end-${grant.nkey}-${grant.app_account}`, "End access", () => endAccess(grant, top))];

/**
 * @param {{grants: Access[], sources?: Source[] | null, leaf_users?: string[]}} page
 * @param {string} account the one whose page is shown, if any
 * @param {Top} top
 */
export function showGrants(page, account, top) {
  const { grants, sources, leaf_users: leafUsers = [] } = page;
  showSaved = saved => showGrants({ ...page, grants: grants.map(g => g.nkey === saved.nkey && g.app_account === saved.app_account ? saved : g) }, account, top);
  /** An owner can't change another owner or a leaf node's user. @param {Access} g */
  const mayChange = g => !hasEnded(g) && (top.admin || (owns(top, account) && !isEverOwner(g) && !leafUsers.includes(g.nkey)));
  /** @param {Access | Source} r */
  function buttonsOf(r) {
    if (!("kind" in r)) return mayChange(r) && grantButtons(r, top);
    return r.id && (top.admin || r.home) && withdrawButton(r, r.name);
  }

  const owner = ownerColumn(account, top, grants);
  /** @param {Access} g */
  const nameOf = g => [owner.cell(g), marksOf(g).map(mark => [" ", el("span", { class: "plate" }, mark)])];
  /** @type {Column<Access | Source>[]} */
  const columns = [
    { title: account ? "Name" : owner.title, class: owner.class, sort: r => "kind" in r ? r.name : owner.sort?.(r), cell: r => "kind" in r ? sourceName(r) : nameOf(r) },
    { title: "Permissions", class: "text", sort: r => r.rights.summary, cell: r => "kind" in r ? showRights(r.rights) : permissionsOf(r) },
    { title: "Expires", class: "narrow", sort: r => "kind" in r || hasEnded(r) ? null : byTime(endOf(r)),
      cell: r => "kind" in r ? sourceExpiry(r) : hasEnded(r) ? soft("–") : grantExpiry(r) },
  ];
  if (mayManage(top, account)) columns.push({ title: "", class: "acts", cell: buttonsOf });
  showList({
    id: "grants", title: !account ? "Accounts" : mayView(top, account) ? "Who has access" : "Your access", rows: [...sources ?? [], ...grants], columns,
    searchLabel: account ? "Search this list" : undefined,
    words: r => ("kind" in r ? `${r.name} ${r.kind} ` : `${r.handle} ${r.app_account} ${userStateOf(r)} ${marksOf(r).join(" ")} `) + r.rights.summary,
    beside: account !== "" && mayManage(top, account) &&
      [inviteButton(top, account), onboardButton(top, [account]), button("grant", "Grant access", () => grantAccess(account, grants.filter(g => !hasEnded(g)), top))],
    below: account !== "" && [grants.some(g => marksOf(g).length) && remark(marksExplained),
      !mayView(top, account) && remark("Other users are hidden, because only users with full or read-only access see them.")],
    empty: account ? "Nobody may use this account yet." : [el("p", {}, "No grant for an application account."),
      top.admin && el("p", {}, "To give access, open an ", el("a", { href: "#/accounts" }, "account"), " and choose its Access tab.")],
  });
}

/** @param {Access} grant @param {Top} top */
function endAccess(grant, top) {
  const { handle, nkey: user, app_account: account } = grant;
  const preview = fixedPreview(async () => {
    const [effects, use] = await Promise.all([act("preview", { user, account }), describeUse(grant, "will be closed")]);
    return [
      isEverOwner(grant) && pinnedWarning("this user is an owner. Their open invites are cancelled, but any service's token that they have copied keeps working."),
      !top.admin && !grant.delegated && pinnedWarning("an admin or a single sign-on group gave this access, so only an admin can restore it."),
      showPreview(effects), use,
    ];
  });
  ask({
    title: `End the access of ${handle} to ${account}?`, yes: "End access", keep: "Keep", bad: true, fields: [preview],
    text: "This closes their connections to the account, and permanently ends their login tokens and workload logins for it. The account's streams are kept.",
    act: (_, out) => change(out, "ungrant", { account, user }),
  });
}
