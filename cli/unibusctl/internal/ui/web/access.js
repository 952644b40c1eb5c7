// Grants and login tokens: those of one account by user, or those of one user by account.
import { choice, cmd, doubt, field, suggest, when } from "./dom.js";
import { act } from "./call.js";
import { ago, ask, button, dangerButton, el, foreign, lifetime, openChoice, reveal, rowLink, showList, soft, tokenLifetimes, valueOf } from "./parts.js";
import { consequences, previewRevoke } from "./consequences.js";
import { onboardButton } from "./onboarding.js";
import { editPermissions, permissionFields } from "./permissions.js";
import { remark, showRights } from "./rights.js";
import { byAge, byTime } from "./sorting.js";

/** @import {Column, Top} from "./parts.js" */
/** @import {Note} from "./consequences.js" */
/** @import {Form} from "./permissions.js" */
/** @import {Rights} from "./rights.js" */
/**
 * @typedef {{app_account: string, nkey: string, handle: string, rights: Rights, form: Form, user_status: string, expires_at: string | null,
 *   default: boolean, granted_by: string, max_connections?: number, ended?: boolean, limited?: boolean, afterwards_rights?: string}} Access
 * @typedef {{id: string, name?: string, nkey: string, handle: string, app_account?: string, expires_at: string | null,
 *   last_used: string | null, ended?: string, ends_at?: string, leaf_node?: boolean}} Token
 */

/** @param {string | null} at */
const expiry = at => at ? when(at) : soft("never");

/**
 * Returns the first column of a list: the user on an account's page, and the account on a user's page.
 * @param {string} account the one whose page is shown, if any
 * @param {Top} top
 * @returns {Column<{handle: string, app_account?: string, user_status?: string}>}
 */
export function ownerColumn(account, top) {
  if (!account) return { title: "Account", class: "handle", sort: row => row.app_account, cell: row => row.app_account ? rowLink("accounts/" + row.app_account, row.app_account) : "the rooms" };
  return { title: "User", class: "handle", sort: row => row.handle, cell: row => [top.inspects ? rowLink("people/" + row.handle, row.handle) : row.handle, " ",
    row.user_status && row.user_status !== "active" && el("span", { class: "plate" }, row.user_status)] };
}

/** @param {Access} grant */
function remarksOf(grant) {
  const remarks = [
    grant.granted_by === "sso" && "through a group", grant.default && "default account", grant.max_connections && `at most ${grant.max_connections} connections`,
    grant.afterwards_rights && "after its expiry: " + grant.afterwards_rights,
  ].filter(Boolean);
  return remarks.length > 0 && remark(remarks.join(", "));
}

/** @param {Access[]} grants @param {string} account the one whose page is shown, if any @param {Top} top */
export function showGrants(grants, account, top) {
  /** @type {Column<Access>[]} */
  const columns = [
    ownerColumn(account, top),
    { title: "Permissions", class: "text", sort: g => g.rights.summary, cell: g => g.ended ? [el("span", { class: "plate" }, "ended"), remark((g.limited ? "limits: " : "was: ") + g.rights.summary)] : [showRights(g.rights), remarksOf(g)] },
    { title: "Expires", class: "wide narrow", sort: g => g.ended ? null : byTime(g.expires_at), cell: g => g.ended ? soft("–") : expiry(g.expires_at) },
  ];
  if (top.admin) columns.push({ title: "", class: "acts", cell: g => !g.ended && [
    button(`edit-${g.nkey}-${g.app_account}`, "Edit", () => editPermissions(g), "small"), dangerButton(`end-${g.nkey}-${g.app_account}`, "End access", () => endAccess(g))] });
  showList({
    id: "grants", title: !account ? "Accounts" : top.inspects ? "Who has access" : "Your access", rows: grants, columns,
    words: g => `${g.handle} ${g.app_account} ${g.rights.summary}`,
    beside: top.admin && account !== "" && [onboardButton([account]), button("grant", "Grant access", () => grantAccess(account, grants))],
    empty: account ? "Nobody may use this account yet." : "No grant for an application account.",
  });
}

/** @param {Token} t */
const tokenName = t => [
  t.name ? foreign(t.name) : soft("–"), " ",
  t.ended && el("span", { class: "plate" }, t.ended.replaceAll("_", " ")),
  t.leaf_node && remark("for a leaf node"),
];

/** @param {{tokens: Token[], grants: Access[]}} page @param {string} account the one whose page is shown, if any @param {Top} top */
export function showTokens({ tokens, grants }, account, top) {
  /** @param {{nkey: string}} user */
  const mayChange = user => top.admin || user.nkey === top.nkey;
  /** @type {Column<Token>[]} */
  const columns = [
    { ...ownerColumn(account, top), class: "" },
    { title: "Name", class: "text", sort: t => t.name, cell: tokenName },
    { title: "ID", class: "wide", cell: t => el("code", {}, t.id) },
    { title: "Expires", class: "wide", sort: t => t.ended ? null : byTime(t.ends_at ?? t.expires_at), cell: t => t.ended ? soft("–") : expiry(t.ends_at ?? t.expires_at) },
    { title: "Last used", class: "wide", sort: t => byAge(t.last_used), cell: t => ago(t.last_used) },
  ];
  if (tokens.some(mayChange)) columns.push({ title: "", class: "acts", cell: t => mayChange(t) && !t.ended && dangerButton("revoke-" + t.id, "Revoke", () => revokeToken(t)) });
  showList({
    id: "tokens", title: "Login tokens", rows: tokens, columns, words: t => `${t.handle} ${t.name ?? ""} ${t.id} ${t.ended ?? ""}`,
    beside: account !== "" && grants.some(mayChange) && button("new-token", "Create a token", () => createToken(account, top)),
    empty: account ? "A login token lets a NATS application connect without an nkey." : "None.",
  });
}

/** @param {string} [value] @returns {[HTMLInputElement, HTMLElement]} */
const userInput = value => /** @type {never} */ (suggest(el("input", { name: "user", value, required: true, autocomplete: "off" }), act("people").catch(() => [])));

/** Makes a change, and keeps the dialog open if a node has not confirmed it, or if there is more to say. @param {HTMLElement} out @param {string} action @param {object} about */
export async function change(out, action, about) {
  const done = await act(action, about);
  // Before a revoke, the dialog has already shown all notes except the warnings.
  const notes = action === "ungrant" ? done.notes?.filter((/** @type {Note} */ note) => note.warning) : done.notes;
  const left = [consequences(notes), doubt(done)].filter(Boolean);
  out.replaceChildren(...left);
  return left.length > 0;
}

/** For an existing grant, the form sends no permissions unless the admin chooses some. @param {string} account @param {Access[]} grants */
function grantAccess(account, grants) {
  const [user, names] = userInput();
  const fields = permissionFields(() => user.value.trim());
  const hours = openChoice("hours", { 0: "never", 8: "in 8 hours", 720: "in 30 days" });
  user.oninput = () => {
    const grant = grants.find(g => g.handle === user.value.trim().toLowerCase() || g.nkey === user.value.trim());
    for (const select of [fields.mode, hours]) {
      select.required = !grant;
      select.options[0].text = grant ? "unchanged" : "choose…";
    }
    fields.startFrom(grant);
  };
  ask({
    title: "Grant access to " + account, yes: "Grant", fields: [field("User", [user, names]), fields.element, field("Expires", hours)],
    act: (form, out) => change(out, "grant", { account, user: valueOf(form, "user"), permissions: fields.read(), ...lifetime(hours.value) }),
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

/** @param {string} account @param {Top} top */
function createToken(account, top) {
  ask({
    title: "Create a login token for " + account, yes: "Create token", text: top.admin ? "You can create a token for yourself, or for a machine user with access." : undefined,
    fields: [top.admin && field("User", userInput(top.me)), field("Name, to tell what it is for", el("input", { name: "name", autocomplete: "off" })),
      field("Expires", choice("hours", tokenLifetimes, "2160"))],
    act: async (form, out) => {
      const made = await act("token", { account, user: valueOf(form, "user") || top.nkey, text: valueOf(form, "name"), ...lifetime(valueOf(form, "hours")) });
      return reveal(form, out, el("p", {}, `This is shown only now. To connect as ${made.handle}, use it as the NATS client's token or password, or put it in the URL.`), cmd(made.token));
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
