// Grants and login tokens: those of one account by user, or those of one user by account.
import { choice, cmd, doubt, field, when } from "./dom.js";
import { act } from "./call.js";
import { ago, ask, button, dangerButton, el, foreign, reveal, rowLink, showList, soft, valueOf } from "./parts.js";
import { change, previewRevoke } from "./consequences.js";
import { lifetime, lifetimeField } from "./expiry.js";
import { editPermissions, grantAccess, userInput } from "./grant.js";
import { inviteButton } from "./invite.js";
import { onboardButton } from "./onboarding.js";
import { remark, showRights } from "./rights.js";
import { byAge, byTime } from "./sorting.js";
import { statePlate, userStateOf } from "./status.js";

/** @import {Column, Top} from "./parts.js" */
/** @import {Period} from "./periods.js" */
/** @import {Form} from "./permissions.js" */
/** @import {Rights} from "./rights.js" */
/**
 * @typedef {{app_account: string, nkey: string, handle: string, rights: Rights, form: Form, periods: Period[], user_status: string,
 *   user_expired?: boolean, expires_at: string | null, default: boolean, granted_by: string, max_connections?: number, ended?: boolean,
 *   limited?: boolean}} Access
 * @typedef {{kind: string, name: string, rights: Rights, state?: string, expires_at?: string}} Source a group or an open invite
 * @typedef {{id: string, name?: string, nkey: string, handle: string, app_account?: string, expires_at: string | null,
 *   last_used: string | null, ended?: string, ends_at?: string, leaf_node?: boolean, successor?: string}} Token
 */

/** @param {string | null} at */
const expiry = at => at ? when(at) : soft("never");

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
const hasEnded = grant => grant.ended || grant.user_status === "revoked";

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

/** @param {Access} grant */
const grantButtons = grant => !hasEnded(grant) && [
  button(`edit-${grant.nkey}-${grant.app_account}`, "Change permissions", () => editPermissions(grant, saved => showSaved(saved)), "small"),
  dangerButton(`end-${grant.nkey}-${grant.app_account}`, "End access", () => endAccess(grant))];

/** @param {{grants: Access[], sources?: Source[] | null}} page @param {string} account the one whose page is shown, if any @param {Top} top */
export function showGrants({ grants, sources }, account, top) {
  showSaved = saved => showGrants({ grants: grants.map(g => g.nkey === saved.nkey && g.app_account === saved.app_account ? saved : g), sources }, account, top);
  const owner = ownerColumn(account, top, grants);
  /** @type {Column<Access | Source>[]} */
  const columns = [
    { title: account ? "Name" : owner.title, class: owner.class, sort: r => "kind" in r ? r.name : owner.sort?.(r), cell: r => "kind" in r ? sourceName(r) : owner.cell(r) },
    { title: "Permissions", class: "text", sort: r => r.rights.summary, cell: r => "kind" in r ? showRights(r.rights) : permissionsOf(r) },
    { title: "Expires", class: "narrow", sort: r => "kind" in r || hasEnded(r) ? null : byTime(endOf(r)),
      cell: r => "kind" in r ? sourceExpiry(r) : hasEnded(r) ? soft("–") : grantExpiry(r) },
  ];
  if (top.admin) columns.push({ title: "", class: "acts", cell: r => !("kind" in r) && grantButtons(r) });
  showList({
    id: "grants", title: !account ? "Accounts" : top.inspects ? "Who has access" : "Your access", rows: [...sources ?? [], ...grants], columns,
    searchLabel: account ? "Search this list" : undefined,
    words: r => ("kind" in r ? `${r.name} ${r.kind} ` : `${r.handle} ${r.app_account} ${userStateOf(r)} `) + r.rights.summary,
    beside: top.admin && account !== "" && [inviteButton(top, account), onboardButton([account]), button("grant", "Grant access", () => grantAccess(account, grants.filter(g => !hasEnded(g))))],
    empty: account ? "Nobody may use this account yet." : [el("p", {}, "No grant for an application account."),
      top.admin && el("p", {}, "To give access, open an ", el("a", { href: "#/accounts" }, "account"), " and choose its Access tab.")],
  });
}

/** @param {Token} t */
const tokenName = t => [
  t.name ? foreign(t.name) : soft("–"), " ",
  t.ended && el("span", { class: "plate" }, t.ended.replaceAll("_", " ")),
  t.leaf_node && remark("for a leaf node"),
  t.successor && !t.ended && remark("rotated to " + t.successor),
];

/** @param {{tokens: Token[], grants: Access[]}} page @param {string} account the one whose page is shown, if any @param {Top} top */
export function showTokens({ tokens, grants }, account, top) {
  /** @param {{nkey: string}} user */
  const mayChange = user => top.admin || user.nkey === top.nkey;
  /** @type {Column<Token>[]} */
  const columns = [
    { ...ownerColumn(account, top, grants), class: "" },
    { title: "Name", class: "text", sort: t => t.name, cell: tokenName },
    { title: "ID", class: "wide", cell: t => el("code", {}, t.id) },
    { title: "Expires", class: "wide", sort: t => t.ended ? null : byTime(t.ends_at ?? t.expires_at), cell: t => t.ended ? soft("–") : expiry(t.ends_at ?? t.expires_at) },
    { title: "Last used", class: "wide", sort: t => byAge(t.last_used), cell: t => ago(t.last_used) },
  ];
  /** @param {Token} t */
  const actions = t => [
    !t.successor && button("rotate-" + t.id, "Rotate", () => rotateToken(t), "small"), " ", dangerButton("revoke-" + t.id, "Revoke", () => revokeToken(t)),
  ];
  if (tokens.some(mayChange)) columns.push({ title: "", class: "acts", cell: t => mayChange(t) && !t.ended && actions(t) });
  showList({
    id: "tokens", title: "Login tokens", rows: tokens, columns, words: t => `${t.handle} ${t.name ?? ""} ${t.id} ${t.ended ?? ""}`,
    beside: account !== "" && grants.some(mayChange) && button("new-token", "Create a token", () => createToken(account, top)),
    empty: account ? "A login token lets a NATS application connect without an nkey." : "None of their own. A token that they created for an application is listed on that application's page.",
  });
}

/** @param {Access} grant */
function endAccess({ handle, nkey: user, app_account: account }) {
  ask({
    title: `End the access of ${handle} to ${account}?`, yes: "End access", keep: "Keep", bad: true,
    text: "This closes their connections to the account, and revokes their login tokens for it. The account's streams are kept.",
    fields: [previewRevoke({ user, account })],
    act: (_, out) => change(out, "ungrant", { account, user }),
  });
}

/**
 * Shows a new token in place of the form that has made it.
 * @param {HTMLFormElement} form
 * @param {HTMLElement} out
 * @param {{handle: string, token: string, inbox_prefix?: string}} made
 * @param {unknown[]} more
 */
const revealToken = (form, out, made, ...more) => reveal(form, out,
  el("p", {}, `This is shown only now. To connect as ${made.handle}, use it as the NATS client's token or password, or put it in the URL.`), cmd(made.token),
  made.inbox_prefix && el("div", { id: "token-inbox" }, el("p", {}, "Also set this inbox prefix in the client, or its requests time out."), cmd(made.inbox_prefix)), more);

/** @param {string} account @param {Top} top */
function createToken(account, top) {
  ask({
    title: "Create a login token for " + account, yes: "Create token", text: top.admin ? "You can create a token for yourself, or for a machine user with access." : undefined,
    fields: [top.admin && field("User", userInput(top.me)), field("Name, to tell what it is for", el("input", { name: "name", autocomplete: "off" })),
      lifetimeField("Expires")],
    act: async (form, out) => {
      const made = await act("token", { account, user: valueOf(form, "user") || top.nkey, text: valueOf(form, "name"), ...lifetime(valueOf(form, "hours")) });
      return revealToken(form, out, made);
    },
  });
}

/** How long a rotated token keeps working, by the number of hours. */
const overlaps = { 0: "no longer", 1: "1 hour", 24: "1 day", 168: "7 days" };

/** @param {Token} token */
function rotateToken(token) {
  const title = `Rotate the token ${token.name ?? token.id} of ${token.handle}`;
  if (token.leaf_node) {
    ask({
      title, text: "A leaf node needs its token in a configuration file, so run this command:", yes: "OK", act: async () => false,
      fields: [cmd(`unibusctl token rotate ${token.id} --out ${token.handle}-new`)],
    });
    return;
  }
  ask({
    title, yes: "Rotate", text: "This creates a successor with the same access. When the old token ends, its connections are closed.",
    fields: [field("The old token works for", choice("hours", overlaps, "24"))],
    act: async (form, out) => {
      const { token: made, old, change: done } = await act("rotate-token", { id: token.id, for: Number(valueOf(form, "hours")) });
      return revealToken(form, out, made, el("p", {}, old.ended ? "The old token no longer works." : `The old token works until ${when(old.ends_at ?? old.expires_at)}.`), doubt(done));
    },
  });
}

/** @param {Token} token */
function revokeToken(token) {
  ask({
    title: `Revoke the token ${token.name ?? token.id} of ${token.handle} permanently?`, text: "This closes the connections that use it.",
    yes: "Revoke", keep: "Keep", bad: true, act: (_, out) => change(out, "untoken", { id: token.id }),
  });
}
