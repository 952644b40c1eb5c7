// The fields in which an admin chooses a user's permissions in an account, and the form that edits them.
import { cmd, doubt, field, sentence, when } from "./dom.js";
import { act } from "./call.js";
import { ask, code, el, foreign, openChoice } from "./parts.js";
import { remark, showEffect } from "./rights.js";

/** @import {Access} from "./access.js" */
/** @import {Fault} from "./parts.js" */
/** @typedef {Record<string, string>} Form see permissionsForm in permissions.go */

const modes = {
  "read-only": "Read-only: inspect streams and read stored messages",
  "subscribe-only": "Subscribe only: live messages, without JetStream",
  patterns: "Custom: presets and subject patterns",
  full: "Full: everything, including deleting streams",
};
const presets = ["publish:SUBJECT", "consume:STREAM/CONSUMER", "read-stream:STREAM", "read-bucket:BUCKET", "write-bucket:BUCKET", "read-objects:STORE",
  "write-objects:STORE", "serve:NAME", "call:NAME"];
const patternFields = { allow_publish: "Allow publishing to", allow_subscribe: "Allow subscribing to", deny_publish: "Deny publishing to", deny_subscribe: "Deny subscribing to" };
const previewDelay = 200;

/** @param {string} tag @param {object} props @returns {HTMLInputElement} */
const control = (tag, props) => /** @type {never} */ (el(tag, { autocomplete: "off", autocapitalize: "off", ...props }));

/** @param {string} title @param {unknown[]} content */
export const side = (title, ...content) => el("div", {}, el("h3", {}, title), content);

/**
 * Returns the fields for choosing permissions, with a preview of what they allow. Nothing is selected at first.
 * @param {() => string} username for the preview; it may be incomplete
 */
export function permissionFields(username) {
  const mode = openChoice("mode", modes);
  const texts = Object.fromEntries(["presets", ...Object.keys(patternFields)].map(name => [name, control("textarea", { name, rows: 2 })]));
  texts.responses = control("input", { name: "responses", placeholder: "such as 1/2m" });
  const inbox = control("input", { name: "inbox", type: "checkbox" });
  const custom = el("div", { class: "custom" },
    el("div", { class: "whole-row" }, field("Presets, one per line", texts.presets), el("p", { class: "remark" }, presets.map(p => [code(p), " "]))),
    Object.entries(patternFields).map(([name, label]) => field(label, texts[name])),
    el("p", { class: "remark whole-row" }, "Enter one subject pattern per line, such as ", code("orders.>"), ". To block a direction completely, deny ", code(">"), "."),
    field("Replies per request, to any subject (COUNT/TIME)", texts.responses),
    el("label", {}, inbox, " Receive replies only in a private inbox"));
  const caution = remark("Read-only access protects against mistakes, but a malicious client can still write. Give an untrusted reader a separate account.");
  const preview = el("div", { id: "permissions-preview", class: "comparison", "aria-live": "polite" });
  /** @type {Access | undefined} */
  let current;
  let requests = 0;
  let typing = 0;

  /** @returns {Form | null} null if nothing is selected */
  const read = () => mode.value ? {
    mode: mode.value, ...Object.fromEntries(Object.entries(texts).map(([name, text]) => [name, text.value])),
    inbox: inbox.checked ? current?.form.inbox || "_INBOX.{handle}" : "",
  } : null;

  async function refresh() {
    const mine = ++requests;
    const permissions = read();
    custom.hidden = mode.value !== "patterns";
    caution.hidden = mode.value !== "read-only";
    preview.setAttribute("aria-busy", "true");
    /** @param {Fault} fault */
    const showFault = fault => el("p", { class: "remark warn" }, foreign(sentence(fault.say)));
    const after = permissions && await act("permissions", { user: username(), permissions }).then(showEffect, showFault);
    if (mine !== requests) return;
    preview.removeAttribute("aria-busy");
    preview.replaceChildren(...[current && side("Before", showEffect(current.rights)), after && side(current ? "After" : "What this allows", after)].filter(part => !!part));
  }
  function refreshSoon() {
    clearTimeout(typing);
    typing = window.setTimeout(refresh, previewDelay);
  }
  mode.onchange = inbox.onchange = refresh;
  for (const text of Object.values(texts)) text.oninput = refreshSoon;

  /** Compares the choice with a grant from now on. Unless the admin is editing them, the custom fields are filled from it. @param {Access | undefined} grant */
  function startFrom(grant) {
    if (mode.value !== "patterns") {
      for (const [name, text] of Object.entries(texts)) text.value = grant?.form[name] ?? "";
      inbox.checked = Boolean(grant?.form.inbox);
    }
    current = grant;
    refresh();
  }
  refresh();
  return { element: el("div", { class: "permissions" }, field("Permissions", mode), caution, custom, preview), mode, read, refresh, refreshSoon, startFrom };
}

/** @param {Access} grant */
export function editPermissions(grant) {
  const { handle, nkey: user, app_account: account } = grant;
  const fields = permissionFields(() => handle);
  fields.startFrom(grant);
  fields.mode.value = grant.form.mode;
  fields.refresh();
  const notes = el("div", {},
    grant.granted_by === "sso" && remark("this access comes from a single sign-on group. If you allow more than the group does, the user keeps the access after leaving the group.", true),
    remark(`If you change anything, the user's connections to ${account} are closed, and get the new permissions when they reconnect. Their tokens stay valid.`),
    grant.expires_at && remark(`These permissions still expire ${when(grant.expires_at)}.`));
  ask({
    title: `Edit the permissions of ${handle} in ${account}`, yes: "Save", fields: [fields.element, notes],
    act: async (_, out) => {
      const done = await act("edit-permissions", { account, user, shown: grant.rights.summary, permissions: fields.read() });
      fields.element.remove();
      notes.remove();
      out.replaceChildren(describeEdit(grant, done.grant), doubt(done) || "");
      return true;
    },
  });
}

/** @param {Access} before @param {Access | null} after as stored, if it could be read */
function describeEdit(before, after) {
  const hasLeftGroup = before.granted_by === "sso" && after && after.granted_by !== "sso";
  return el("div", { class: "permissions" }, el("p", { role: "status" }, "The permissions are saved."),
    after && el("div", { class: "comparison" }, side("Before", showEffect(before.rights)), side("Now", showEffect(after.rights))),
    hasLeftGroup && [remark("this access no longer ends when the user leaves their single sign-on group. To undo that, run:", true),
      cmd(`unibusctl account grant ${before.app_account} ${before.handle} --follow-groups`)]);
}
