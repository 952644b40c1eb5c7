// Replacing, ending or keeping the secrets that a user without access still knows.
import { doubt, sentence } from "./dom.js";
import { act } from "./call.js";
import { ask, button, dangerButton, el, foreign, plural, silentNodes } from "./parts.js";
import { fixedPreview, pinnedWarning } from "./preview.js";
import { revokeToken, rotateToken } from "./tokens.js";
import { endOldSecrets, renewHook, revokeHook } from "./webhooks.js";

/** @import {Connection} from "./connections.js" */
/** @import {Token} from "./tokens.js" */
/** @import {Hook} from "./webhooks.js" */
/**
 * @typedef {{action: string, connections: Connection[] | null}} Secret see secretInUse in secrets.go
 * @typedef {{tokens?: Token[], hooks?: Hook[], keys?: {handle: string}[], workload_logins?: {handle: string}[], invites?: object[]}} Credential
 *   has one entry in one of its lists
 */

const maxListedConnections = 5;

/** @param {Secret} secret */
const showSecret = ({ action, connections }) => el("li", {},
  foreign(sentence(action + (connections ? ", and close " + plural(connections.length, "connection") : ""))),
  connections?.slice(0, maxListedConnections).map(c => el("div", { class: "soft" }, foreign(`${c.name || "a client"} from ${c.address}`))));

/** Describes what ending the secrets would do. @param {string} user */
async function describeEnd(user) {
  /** @type {{secrets: Secret[], missing: string[] | null}} */
  const { secrets, missing } = await act("preview-end-secrets", { user });
  const open = secrets.flatMap(secret => secret.connections ?? []).length;
  return [
    pinnedWarning(`this permanently ends ${plural(secrets.length, "secret")}${open ? ", and closes " + plural(open, "open connection") : ""}.`),
    el("div", { class: "whole-row" }, el("ul", { class: "ending" }, secrets.map(showSecret)), silentNodes(missing ?? [], "its connections are not listed")),
  ];
}

/** @param {Token} token */
const tokenButtons = token => [
  !token.successor && button("secret-rotate-" + token.id, "Rotate the token", () => rotateToken(token), "small"),
  dangerButton("secret-revoke-" + token.id, "Revoke it now", () => revokeToken(token)),
];

/** A second renewal would do nothing about the secret that the user knows, so it isn't offered. @param {Hook} hook */
const hookButtons = hook => hook.seen_only_old ?
  dangerButton("secret-end-" + hook.nkey, "End the old secret now", () => endOldSecrets(hook)) :
  [button("secret-renew-" + hook.nkey, "Renew the secret", () => renewHook(hook), "small"), dangerButton("secret-revoke-" + hook.nkey, "Revoke it now", () => revokeHook(hook))];

/** Returns a link to a credential's page, and for an admin the buttons that replace or end it. @param {Credential} credential @param {boolean} isAdmin */
export function credentialActions({ tokens = [], hooks = [], keys = [], workload_logins: workloads = [], invites = [] }, isAdmin) {
  const links = [
    ...[...tokens, ...keys, ...workloads].map(({ handle }) => el("a", { href: "#/people/" + handle }, "Open the page of " + handle)),
    ...invites.map(() => el("a", { href: "#/fleets" }, "Open the reusable invites")),
  ];
  const buttons = isAdmin ? [...tokens.map(tokenButtons), ...hooks.map(hookButtons)] : [];
  return links.length + buttons.length > 0 && el("div", { class: "row" }, buttons, links);
}

/** @param {string} action @param {string} user @param {() => void} onDone */
const decide = (action, user, onDone) => async (/** @type {unknown} */ _, /** @type {HTMLElement} */ out) => {
  const warning = doubt(await act(action, { user }));
  onDone();
  if (warning) out.replaceChildren(warning);
  return Boolean(warning);
};

/**
 * Returns the buttons that end or keep the secrets that a user knows.
 * @param {{handle: string, nkey: string}} user
 * @param {boolean} isUndecided some of the secrets haven't been kept
 * @param {() => void} [onDone]
 */
export function secretButtons({ handle, nkey }, isUndecided, onDone = () => {}) {
  const end = () => ask({
    title: `End the secrets that ${handle} knows?`, text: "The applications that use them stop working until you give them new ones.",
    fields: [fixedPreview(() => describeEnd(nkey))], yes: "End them", bad: true, act: decide("end-secrets", nkey, onDone),
  });
  const keep = () => ask({
    title: `Keep the secrets that ${handle} knows?`, text: `${handle} can still use them, and unibus stops warning about them.`,
    yes: "Keep them", bad: true, act: decide("keep-secrets", nkey, onDone),
  });
  return el("div", { class: "row" }, dangerButton("end-secrets", "End these secrets", end), isUndecided && button("keep-secrets", "Keep them", keep, "small"));
}
