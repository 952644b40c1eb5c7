// Login tokens: those of one account by user, or those of one user by account.
import { choice, cmd, doubt, field, suggest, when } from "./dom.js";
import { act } from "./call.js";
import { ago, ask, button, dangerButton, el, foreign, plural, reveal, showList, soft, valueOf } from "./parts.js";
import { expiry, hasEnded, ownerColumn } from "./access.js";
import { change } from "./consequences.js";
import { describeEnd, lifetime, lifetimeField } from "./expiry.js";
import { describeUse } from "./in_use.js";
import { fixedPreview, livePreview } from "./preview.js";
import { remark } from "./rights.js";
import { byAge, byTime } from "./sorting.js";
import { owns } from "./standing.js";
import { userStateOf } from "./status.js";

/** @import {Access} from "./access.js" */
/** @import {Column, Top} from "./parts.js" */
/**
 * @typedef {{id: string, name?: string, nkey: string, handle: string, app_account?: string, created_by: string, expires_at: string | null,
 *   last_used: string | null, ended?: string, ends_at?: string, leaf_node?: boolean, successor?: string}} Token
 * @typedef {{connections: Record<string, number>, complete: boolean}} Use see tokenUse in account_page.go
 */

/** The users for whom a token may be created. It is kept here, because a button that put has kept was made with older ones. @type {Access[]} */
let holders = [];

/** @param {Token} t @param {string} [creator] the username of whoever created it for its user */
const tokenName = (t, creator) => [
  t.name ? foreign(t.name) : soft("–"), " ",
  t.ended && el("span", { class: "plate" }, t.ended.replaceAll("_", " ")),
  t.leaf_node && remark("for a leaf node"),
  t.successor && !t.ended && remark("rotated to " + t.successor),
  creator && !t.ended && remark("created by " + creator),
];

/** Says whether clients use a token. Once it is rotated, it also says if none does any more. @param {Token} t @param {Use} [use] */
function useOf(t, use) {
  if (!use || t.ended) return false;
  const open = use.connections[t.id] ?? 0;
  return (open > 0 || (Boolean(t.successor) && use.complete)) && [" ", el("span", { class: "remark in-use" }, plural(open, "open connection"))];
}

/** @param {{tokens: Token[], grants: Access[], use?: Use}} page @param {string} account the one whose page is shown, if any @param {Top} top */
export function showTokens({ tokens, grants, use }, account, top) {
  const grantOf = new Map(grants.map(g => [g.nkey, g]));
  /** Whoever creates or rotates a token sees its secret. An owner may do that only for the account's own services. @param {{nkey: string}} user */
  const mayCreateFor = ({ nkey }) => top.admin || nkey === top.nkey || (owns(top, account) && Boolean(grantOf.get(nkey)?.home && grantOf.get(nkey)?.machine));
  /** @param {Token} t */
  const mayRevoke = t => top.admin || t.nkey === top.nkey || (owns(top, account) && !t.leaf_node);
  /** Not even an admin may see the token of another person. @param {Token} t */
  const isOthersPersonal = t => t.nkey !== top.nkey && grantOf.has(t.nkey) && !grantOf.get(t.nkey)?.machine;
  holders = grants.filter(g => !hasEnded(g) && mayCreateFor(g));

  /** @type {Column<Token>[]} */
  const columns = [
    { ...ownerColumn(account, top, grants), class: "" },
    { title: "Name", class: "text", sort: t => t.name, cell: t => [tokenName(t, t.created_by === t.nkey ? "" : grantOf.get(t.created_by)?.handle), useOf(t, use)] },
    { title: "ID", class: "wide", cell: t => el("code", {}, t.id) },
    { title: "Expires", class: "wide", sort: t => t.ended ? null : byTime(t.ends_at ?? t.expires_at), cell: t => t.ended ? soft("–") : expiry(t.ends_at ?? t.expires_at) },
    { title: "Last used", class: "wide", sort: t => byAge(t.last_used), cell: t => ago(t.last_used) },
  ];
  /** @param {Token} t */
  const actions = t => [
    !t.successor && mayCreateFor(t) && !isOthersPersonal(t) && button("rotate-" + t.id, "Rotate", () => rotateToken(t), "small"), " ",
    dangerButton("revoke-" + t.id, "Revoke", () => revokeToken(t)),
  ];
  /** @param {{nkey: string, app_account?: string}} login */
  const accessOf = login => `${login.nkey} ${login.app_account}`;
  const withToken = new Set(tokens.filter(t => !t.ended && !t.leaf_node).map(accessOf));
  const lockedOut = new Set(holders.filter(g => userStateOf(g) === "active" && !withToken.has(accessOf(g))).map(accessOf));
  /** Its user has access again after a suspension or expiry, but no working token. @param {Token} t */
  const needsReplacing = t => t.ended === "access interrupted" && !t.leaf_node && lockedOut.has(accessOf(t)) && !isOthersPersonal(t);
  /** @param {Token} t */
  const buttonsOf = t => t.ended ? needsReplacing(t) && button("replace-" + t.id, "Replace", () => replaceToken(t), "small") : mayRevoke(t) && actions(t);
  if (tokens.some(mayRevoke)) columns.push({ title: "", class: "acts", cell: buttonsOf });
  showList({
    id: "tokens", title: "Login tokens", rows: tokens, columns, words: t => `${t.handle} ${t.name ?? ""} ${t.id} ${t.ended ?? ""}`,
    below: use && !use.complete && remark("Not every node answered, so tokens may have more open connections than shown."),
    beside: account !== "" && holders.length > 0 && button("new-token", "Create a token", () => createToken(account, top)),
    empty: account ? "A login token lets a NATS application connect without an nkey." : "None of their own. A token that they created for an application is listed on that application's page.",
  });
}

/**
 * Shows a new token in place of the form that has made it.
 * @param {HTMLFormElement} form
 * @param {HTMLElement} out
 * @param {{handle: string, token: string, inbox_prefix?: string, expires_at: string | null, ends_at?: string}} made
 * @param {unknown[]} more
 */
const revealToken = (form, out, made, ...more) => reveal(form, out,
  el("p", {}, `This is shown only now. To connect as ${made.handle}, use it as the NATS client's token or password, or put it in the URL.`), cmd(made.token),
  remark(describeEnd(made)),
  made.inbox_prefix && el("div", { id: "token-inbox" }, el("p", {}, "Also set this inbox prefix in the client, or its requests time out."), cmd(made.inbox_prefix)), more);

/** Returns the field that chooses whom a token is for. @param {Top} top */
function holderField(top) {
  const names = holders.filter(g => g.machine || g.nkey === top.nkey).map(g => g.handle);
  // An older node doesn't say which users are machines, so an admin can enter any name.
  if (top.admin) return field("User", suggest(el("input", { name: "user", value: top.me, required: true, autocomplete: "off" }), Promise.resolve(names)));
  return names.length > 1 && field("User", el("select", { name: "user" }, names.map(name => el("option", { value: name, selected: name === top.me }, name))));
}

/** @param {string} account @param {Top} top */
function createToken(account, top) {
  ask({
    title: "Create a login token for " + account, yes: "Create token", text: top.admin ? "You can create a token for yourself, or for a machine user with access." : undefined,
    fields: [holderField(top), field("Name, to tell what it is for", el("input", { name: "name", autocomplete: "off" })),
      lifetimeField("Expires")],
    act: async (form, out) => {
      const made = await act("token", { account, user: valueOf(form, "user") || top.nkey, text: valueOf(form, "name"), ...lifetime(valueOf(form, "hours")) });
      return revealToken(form, out, made);
    },
  });
}

/** Creates a token with the user, account and name of one that has ended. @param {Token} token */
function replaceToken({ nkey: user, handle, app_account: account, name, id }) {
  ask({
    title: `Replace the token ${name ?? id} of ${handle}`, yes: "Create token", fields: [lifetimeField("Expires")],
    text: `The old token stays invalid. This creates a new one for ${account}, which you have to give to the application.`,
    act: async (form, out) => revealToken(form, out, await act("token", { account, user, text: name, ...lifetime(valueOf(form, "hours")) })),
  });
}

/** How long a rotated token keeps working, by the number of hours. */
const overlaps = { 0: "no longer", 1: "1 hour", 24: "1 day", 168: "7 days" };

/** @param {Token} token */
export function rotateToken(token) {
  const title = `Rotate the token ${token.name ?? token.id} of ${token.handle}`;
  if (token.leaf_node) {
    ask({
      title, text: "A leaf node needs its token in a configuration file, so run this command:", yes: "OK", act: async () => false,
      fields: [cmd(`unibusctl token rotate ${token.id} --out ${token.handle}-new`)],
    });
    return;
  }

  const overlap = choice("hours", overlaps, "24");
  const preview = livePreview("consequences-preview", () => describeUse(token,
    overlap.value === "0" ? "will be closed now" : `will be closed in ${overlap.selectedOptions[0].text}, unless you switch to the new token before then`,
    c => c.token_id === token.id));
  preview.follow(overlap);
  preview.refresh();
  ask({
    title, yes: "Rotate", text: "This creates a successor with the same access. When the old token ends, its connections are closed.",
    fields: [field("The old token works for", overlap), preview.element],
    act: async (form, out) => {
      const { token: made, old, change: done } = await act("rotate-token", { id: token.id, for: Number(overlap.value) });
      preview.element.remove();
      return revealToken(form, out, made, el("p", {}, old.ended ? "The old token no longer works." : `The old token works until ${when(old.ends_at ?? old.expires_at)}.`), doubt(done));
    },
  });
}

/** @param {Token} token */
export function revokeToken(token) {
  ask({
    title: `Revoke the token ${token.name ?? token.id} of ${token.handle} permanently?`,
    text: "This closes the connections that use it." + (token.last_used ? ` It was last used ${when(token.last_used)}.` : ""),
    fields: [fixedPreview(() => describeUse(token, "will be closed, and can't reconnect with this token", c => c.token_id === token.id))],
    yes: "Revoke", keep: "Keep", bad: true, act: (_, out) => change(out, "untoken", { id: token.id }),
  });
}
