// The form that invites a person, with the accounts and rooms that they get when they join.
import { choice, cmd, field, when } from "./dom.js";
import { act } from "./call.js";
import { expiryField } from "./expiry.js";
import { ask, button, el, foreign, reveal, valueOf } from "./parts.js";
import { describeChoice, permissionFields } from "./permissions.js";
import { livePreview } from "./preview.js";
import { remark } from "./rights.js";
import { roleChoices } from "./roles.js";
import { readTopics, topicFields } from "./topics.js";

/** @import {Top} from "./parts.js" */
/** @import {Form} from "./permissions.js" */
/** @typedef {{handle: string, role: string, accounts: string[], permissions: Form | null, rooms: {room: string, role: string}[]}} Invitee */

/** A longer list of checkboxes gets a search field. */
const maxUnsearched = 12;

/** @param {Top} top @param {string} [account] is selected at first */
export const inviteButton = (top, account) => button("invite", "Invite a user", () => top.admin ? invite(top, account) : inviteToHome(account ?? ""), account ? "" : "main");

/** @param {string} name of the form field @param {string} legend @param {string[]} values @param {string} [checked] */
function checkboxes(name, legend, values, checked) {
  const boxes = values.map(value => el("label", {}, el("input", { type: "checkbox", name, value, checked: value === checked }), " " + value));
  const label = "Search " + name;
  /** @param {{target: HTMLInputElement}} e */
  const oninput = e => boxes.forEach((box, i) => {
    box.hidden = !values[i].includes(e.target.value.trim().toLowerCase()) && !box.querySelector(":checked");
  });
  return el("fieldset", { id: "invite-" + name, hidden: !values.length }, el("legend", {}, legend),
    values.length > maxUnsearched && el("input", { type: "search", placeholder: label, "aria-label": label, oninput }), boxes);
}

/** @param {HTMLElement} part @param {string} name */
const checkedIn = (part, name) => [...part.querySelectorAll(`[name=${name}]:checked`)].map(box => /** @type {HTMLInputElement} */ (box).value);

/** Returns the fields for accounts and their permissions. @param {HTMLInputElement} username @param {string} [account] is selected at first */
export function accountFields(username, account) {
  const list = el("div", {}, el("p", { class: "soft" }, "Loading the accounts…"));
  const permissions = permissionFields();
  const preview = livePreview("permissions-preview", async () => describeChoice(permissions.read(), username.value.trim(), chosen()));
  const isDefault = /** @type {HTMLInputElement} */ (el("input", { type: "checkbox", name: "default" }));
  const defaultField = el("label", {}, isDefault, " Make this their default account",
    remark("Their NATS clients then connect to it without having to name it. You can't combine this with rooms."));
  const details = el("div", { class: "permissions" }, permissions.element, preview.element, defaultField);
  preview.follow(username, list, permissions.element);

  const chosen = () => checkedIn(list, "accounts");
  function showDetails() {
    details.hidden = !chosen().length;
    permissions.mode.required = !details.hidden;
    defaultField.hidden = chosen().length !== 1;
  }
  list.addEventListener("change", showDetails);
  showDetails();

  act("account-names").then(names => {
    list.replaceChildren(checkboxes("accounts", "Accounts that they can use", names, account));
    showDetails();
  }, () => list.replaceChildren(remark("couldn't load the accounts, so this invite can't grant any.", true)));

  const read = () => ({ accounts: chosen(), permissions: permissions.read(), default_account: isDefault.checked && !defaultField.hidden ? chosen()[0] : "" });
  return { elements: [list, details], read };
}

/** Returns the fields for rooms, with the role and topics in them. @param {string[]} rooms */
function roomFields(rooms) {
  const list = checkboxes("rooms", "Rooms that they join", rooms);
  const details = el("div", { class: "pair", hidden: true },
    field("Role in these rooms", choice("room_role", { reader: "reader", writer: "writer", owner: "owner" }, "writer")), topicFields());
  list.addEventListener("change", () => { details.hidden = !checkedIn(list, "rooms").length; });

  /** @param {HTMLFormElement} form */
  const read = form => checkedIn(list, "rooms").map(room => ({ room, role: valueOf(form, "room_role"), ...readTopics(form) }));
  return { elements: [list, details], read };
}

/**
 * Says who an invite is for, and what it gives them.
 * @param {Invitee} request
 * @param {string} duration such as "for a day"
 */
function describeInvite({ handle, role, accounts, permissions, rooms }, duration) {
  const mode = permissions?.mode === "patterns" ? "custom" : permissions?.mode;
  const rows = [
    ["For", handle || "whoever uses it first"], ["Cluster role", role], ["Accounts", accounts.map(name => `${name} (${mode})`).join(", ")],
    ["Rooms", rooms.map(r => `${r.room} (${r.role})`).join(", ")], ["Access", duration],
  ];
  return el("dl", { id: "invited", class: "effect" }, rows.map(([name, text]) => text !== "" && el("div", {}, el("dt", {}, name), el("dd", {}, foreign(text)))));
}

/** @param {Top} top @param {string} [account] */
function invite(top, account) {
  const username = /** @type {HTMLInputElement} */ (el("input", { name: "handle", autocomplete: "off", autocapitalize: "off" }));
  const accounts = accountFields(username, account);
  const rooms = roomFields(top.rooms.map(r => r.room));
  const expiry = expiryField("After joining, they have access");
  const parts = el("div", { class: "permissions" },
    el("div", { class: "pair" }, field("Username (leave empty to let them choose)", username), field("Cluster role", choice("role", roleChoices, "member"))),
    accounts.elements, rooms.elements,
    el("div", { class: "pair" }, expiry.element, validityField()));
  askToInvite("Invite a user", parts, expiry, form => ({ handle: username.value.trim(), role: valueOf(form, "role"), rooms: rooms.read(form), ...accounts.read() }));
}

/** An owner's form: the new user gets this account as their home, and nothing else. @param {string} account */
function inviteToHome(account) {
  const username = /** @type {HTMLInputElement} */ (el("input", { name: "handle", required: true, autocomplete: "off", autocapitalize: "off", placeholder: `such as ${account}-carol` }));
  const permissions = permissionFields();
  const preview = livePreview("permissions-preview", async () => describeChoice(permissions.read(), username.value.trim(), [account]));
  preview.follow(username, permissions.element);
  const expiry = expiryField("After joining, they have access");
  const parts = el("div", { class: "permissions" },
    field(`Username, starting with ${account}-`, username), remark(`They can use only ${account}. For someone who already is a user, choose Grant access instead.`),
    permissions.element, el("div", { class: "pair" }, expiry.element, validityField()), preview.element);
  askToInvite("Invite a user to " + account, parts, expiry,
    () => ({ handle: username.value.trim(), role: "member", rooms: [], accounts: [account], permissions: permissions.read() }));
}

const validityField = () => field("The invite can be used", choice("valid_for", { 1: "for an hour", 24: "for a day", 168: "for a week", 720: "for 30 days" }, "24"));

/**
 * Opens the dialog, and shows the command for the new user once the invite exists.
 * @param {string} title
 * @param {HTMLElement} parts the fields, including a validityField and expiry
 * @param {ReturnType<typeof expiryField>} expiry
 * @param {(form: HTMLFormElement) => Invitee} read
 */
function askToInvite(title, parts, expiry, read) {
  ask({
    title, yes: "Create invite", text: "You get a command to send them, which works once.", fields: [parts],
    act: async (form, out) => {
      const request = { ...read(form), valid_for: Number(valueOf(form, "valid_for")), ...expiry.read() };
      const made = await act("invite", request);
      const end = made.access_until;
      parts.remove();
      return reveal(form, out, describeInvite(request, end ? "until " + when(end) : expiry.select.selectedOptions[0].text),
        el("p", {}, `Send them this line over a channel that you trust. It is shown only now, and valid until ${when(made.until)}.`), cmd(made.line));
    },
  });
}
