// The fields in which an admin or owner chooses a user's permissions in an account.
import { field } from "./dom.js";
import { act } from "./call.js";
import { code, el, openChoice } from "./parts.js";
import { showFault } from "./periods.js";
import { pinnedWarning, side } from "./preview.js";
import { remark, showEffect } from "./rights.js";

/** @import {Rights} from "./rights.js" */
/** @typedef {Record<string, string>} Form see permissionsForm in permissions.go */

const modes = {
  "read-only": "Read-only: inspect streams and read stored messages",
  "subscribe-only": "Subscribe only: live messages, without JetStream or queue groups",
  patterns: "Custom: presets and subject patterns",
  full: "Full: everything, including deleting streams",
};
const presets = ["publish:SUBJECT", "consume:STREAM/CONSUMER", "read-stream:STREAM", "read-bucket:BUCKET", "write-bucket:BUCKET", "read-objects:STORE",
  "write-objects:STORE", "serve:NAME", "call:NAME", "consume-shared:ACCOUNT/STREAM/CONSUMER"];
const patternFields = { allow_publish: "Allow publishing to", allow_subscribe: "Allow subscribing to", deny_publish: "Deny publishing to", deny_subscribe: "Deny subscribing to" };

/** @param {string} tag @param {object} props @returns {HTMLInputElement} */
const control = (tag, props) => /** @type {never} */ (el(tag, { autocomplete: "off", autocapitalize: "off", ...props }));

/** Returns the fields for choosing permissions. Nothing is selected at first. */
export function permissionFields({ forExistingUser = false, offersOwnership = false } = {}) {
  const mode = openChoice("mode", offersOwnership ? { ...modes, owner: "Owner: full, and manages the account's users, services and tokens" } : modes);
  const texts = Object.fromEntries(["presets", ...Object.keys(patternFields)].map(name => [name, control("textarea", { name, rows: 2 })]));
  texts.responses = control("input", { name: "responses", placeholder: "such as 1/2m" });
  const inbox = control("input", { name: "inbox", type: "checkbox" });
  const custom = el("div", { class: "custom" },
    el("div", { class: "whole-row" }, field("Presets, one per line", texts.presets), el("p", { class: "remark" }, presets.map(p => [code(p), " "]))),
    Object.entries(patternFields).map(([name, label]) => field(label, texts[name])),
    el("p", { class: "remark whole-row" }, "Enter one subject pattern per line, such as ", code("orders.>"), ". To open or block a direction completely, allow or deny ", code(">"), "."),
    field("Replies per request, to any subject (COUNT/TIME)", texts.responses),
    el("label", {}, inbox, " Receive replies only in a private inbox"),
    el("p", { class: "remark whole-row" }, "A new grant with presets gets a private inbox anyway. To let it read all clients' replies instead, allow subscribing to ", code("_INBOX.>"), "."));
  const caution = remark("A read-only user can't publish to your subjects. However, a malicious one can overwrite data indirectly, by having JetStream " +
    "send a reply to a subject that a stream or bucket stores. Give an untrusted reader a separate account.");
  const lift = control("input", { name: "lift", type: "checkbox" });
  const liftLabel = el("label", {}, lift, " Also allow what this user's earlier permissions didn't");
  let currentInbox = "";

  /** @returns {Form | null} null if nothing is selected */
  const read = () => mode.value ? {
    mode: mode.value, ...Object.fromEntries(Object.entries(texts).map(([name, text]) => [name, text.value])),
    inbox: inbox.checked ? currentInbox || "_INBOX.{handle}" : "", lift: lift.checked && !liftLabel.hidden ? "yes" : "",
  } : null;

  /** @param {string} value one of modes, or "" for none */
  function choose(value) {
    mode.value = value;
    custom.hidden = value !== "patterns";
    caution.hidden = value !== "read-only";
    liftLabel.hidden = !forExistingUser || !["read-only", "subscribe-only"].includes(value);
  }
  mode.onchange = () => choose(mode.value);
  choose("");

  /** Fills the custom fields from an existing grant, unless the admin is editing them. @param {Form | undefined} form */
  function startFrom(form) {
    currentInbox = form?.inbox ?? "";
    if (mode.value === "patterns") return;
    for (const [name, text] of Object.entries(texts)) text.value = form?.[name] ?? "";
    inbox.checked = currentInbox !== "";
  }
  return { element: el("div", { class: "permissions" }, field("Permissions", mode), liftLabel, caution, custom), mode, read, choose, startFrom };
}

/**
 * Shows what the chosen permissions would allow someone who has no access yet.
 * @param {Form | null} permissions
 * @param {string} user may be incomplete
 * @param {string[]} accounts those in which the permissions would apply
 */
export const describeChoice = (permissions, user, accounts) => permissions && act("permissions", { user, accounts, permissions }).then(
  (/** @type {Rights} */ rights) => [rights.warnings?.map(pinnedWarning), side("What this allows", showEffect({ ...rights, warnings: null }))], showFault);
