// The forms that give a user access to an account, or edit that access.
import { cmd, doubt, field, when } from "./dom.js";
import { act } from "./call.js";
import { change, consequences } from "./consequences.js";
import { expiryField } from "./expiry.js";
import { ask, el } from "./parts.js";
import { showComparison, showFault, showPeriods } from "./periods.js";
import { describeChoice, permissionFields } from "./permissions.js";
import { livePreview, pinnedWarning, side } from "./preview.js";
import { remark } from "./rights.js";

/** @import {Access} from "./access.js" */
/** @import {Fault, Top} from "./parts.js" */
/** @import {Form} from "./permissions.js" */

const temporaryAccessHint = "If you raise someone's access for a limited time, their current access returns afterwards. If you keep or narrow it, all access ends then.";

const typingPause = 200;

/** Returns a list that suggests the usernames that start with what is typed. @param {HTMLInputElement} input */
export function usernameSuggestions(input) {
  const list = el("datalist", { id: "names-" + input.name });
  input.setAttribute("list", list.id);
  async function refresh() {
    const prefix = input.value.trim().toLowerCase();
    /** @type {string[]} */
    const names = prefix ? await act("find-users", { prefix }).catch(() => []) : [];
    list.replaceChildren(...names.map(value => el("option", { value })));
  }

  let typing = 0;
  input.addEventListener("input", () => {
    clearTimeout(typing);
    typing = window.setTimeout(refresh, typingPause);
  });
  return list;
}

/** Returns the checkbox with which an admin leaves a grant to the account's owners. @param {Top} top @param {HTMLSelectElement} mode */
function delegationField(top, mode) {
  const box = /** @type {HTMLInputElement} */ (el("input", { name: "delegate", type: "checkbox" }));
  const element = el("label", {}, box, " Delegate: the account's owners can also widen or restore this access");
  const showIfPossible = () => { element.hidden = !top.admin || mode.value === "owner"; };
  mode.addEventListener("change", showIfPossible);
  showIfPossible();
  return { element, box, read: () => box.checked && !element.hidden };
}

/** Warns an owner who is about to give up access that they can't give back. @param {Access | undefined} grant @param {Top} top */
const warnIfNotDelegated = (grant, top) => !top.admin && grant && !grant.delegated &&
  pinnedWarning("an admin or a single sign-on group gave this access. You can narrow it, but only an admin can widen it again.");

/**
 * Shows the access before and after a request. If the cluster can't say, it shows why, and what the chosen permissions allow.
 * @param {{account: string, user: string, permissions: Form | null}} request
 */
function compare(request) {
  if (!request.user) return describeChoice(request.permissions, "", [request.account]);
  /** @param {Fault} fault */
  const explain = async fault => [showFault(fault), fault.code !== "invalid" && await describeChoice(request.permissions, request.user, [request.account])];
  return act("preview-grant", request).then(showComparison, explain);
}

/** For an existing grant, the form sends no permissions unless some are chosen. @param {string} account @param {Access[]} grants @param {Top} top */
export function grantAccess(account, grants, top) {
  const user = /** @type {HTMLInputElement} */ (el("input", { name: "user", required: true, autocomplete: "off", autocapitalize: "off" }));
  const fields = permissionFields({ forExistingUser: true, offersOwnership: top.admin });
  const delegation = delegationField(top, fields.mode);
  const expiry = expiryField("For how long", "choose…");
  expiry.select.required = true;
  const findGrant = () => grants.find(g => g.handle === user.value.trim().toLowerCase() || g.nkey === user.value.trim());
  user.oninput = () => {
    const grant = findGrant();
    for (const select of [fields.mode, expiry.select]) {
      select.required = !grant;
      select.options[0].text = grant ? "unchanged" : "choose…";
    }
    fields.startFrom(grant?.form);
    delegation.box.checked = grant?.delegated ?? false;
  };

  const read = () => ({ account, user: user.value.trim(), permissions: fields.read(), delegate: delegation.read(), ...expiry.read() });
  // Without permissions, the API would preview full access for a new user, which this form never gives.
  const preview = livePreview("permissions-preview", async () =>
    expiry.askForDate() || ((fields.read() || findGrant()) && [warnIfNotDelegated(findGrant(), top), await compare(read())]));
  preview.follow(user, fields.element, expiry.element);
  const parts = el("div", { class: "permissions" }, field("User", [user, top.admin && usernameSuggestions(user)]),
    fields.element, expiry.element, remark(temporaryAccessHint), delegation.element, preview.element);
  ask({
    title: "Grant access to " + account, yes: "Grant", fields: [parts],
    act: async (_, out) => {
      const hasMoreToSay = await change(out, "grant", read());
      if (hasMoreToSay) parts.replaceChildren(el("p", { role: "status" }, "The access is granted."));
      return hasMoreToSay;
    },
  });
}

/** @param {Access} grant @param {Top} top @param {(saved: Access) => void} onSaved */
export function editPermissions(grant, top, onSaved) {
  const { handle, nkey: user, app_account: account } = grant;
  const fields = permissionFields({ forExistingUser: true, offersOwnership: top.admin && !grant.home });
  fields.startFrom(grant.form);
  fields.choose(grant.form.mode);
  const delegation = delegationField(top, fields.mode);
  delegation.box.checked = grant.delegated ?? false;
  const expiry = expiryField("For how long", `unchanged (${grant.expires_at ? "until " + when(grant.expires_at) : "no expiry"})`);

  const read = () => ({ account, user, permissions: fields.read(), delegate: delegation.read(), ...expiry.read() });
  const preview = livePreview("permissions-preview", async () => expiry.askForDate() || [warnIfNotDelegated(grant, top), await compare(read())]);
  preview.follow(fields.element, expiry.element);
  preview.refresh();
  const parts = el("div", { class: "permissions" },
    top.admin && grant.granted_by === "sso" && remark("this access comes from a single sign-on group. If you allow more than the group does, the user keeps the access after leaving the group.", true),
    fields.element, expiry.element, remark(temporaryAccessHint), delegation.element, preview.element,
    remark(`If you change anything, the user's connections to ${account} are closed, and get the new permissions when they reconnect. Their tokens stay valid as long as they have access.`));
  ask({
    title: `Change the permissions of ${handle} in ${account}`, yes: "Save", fields: [parts],
    act: async (_, out) => {
      const done = await act("edit-permissions", { ...read(), shown: grant.rights.summary });
      if (done.grant) onSaved(done.grant);
      parts.remove();
      out.replaceChildren(describeEdit(grant, done.grant, top), consequences(done.notes) || "", doubt(done) || "");
      return true;
    },
  });
}

/** @param {Access} before @param {Access | null} after as stored, if it could be read @param {Top} top */
function describeEdit(before, after, top) {
  const hasLeftGroup = top.admin && before.granted_by === "sso" && after && after.granted_by !== "sso";
  return el("div", { class: "permissions" }, el("p", { role: "status" }, "The permissions are saved."),
    after && el("div", { class: "comparison" }, side("Before", showPeriods(before.periods)), side("Now", showPeriods(after.periods))),
    hasLeftGroup && [remark("this access no longer ends when the user leaves their single sign-on group. To undo that, run:", true),
      cmd(`unibusctl account grant ${before.app_account} ${before.handle} --follow-groups`)]);
}
