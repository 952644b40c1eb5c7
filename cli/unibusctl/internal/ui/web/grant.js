// The forms that give a user access to an account, or edit that access.
import { cmd, doubt, field, suggest, when } from "./dom.js";
import { act } from "./call.js";
import { change } from "./consequences.js";
import { expiryField } from "./expiry.js";
import { ask, el } from "./parts.js";
import { showComparison, showFault, showPeriods } from "./periods.js";
import { describeChoice, permissionFields } from "./permissions.js";
import { livePreview, side } from "./preview.js";
import { remark } from "./rights.js";

/** @import {Access} from "./access.js" */
/** @import {Fault} from "./parts.js" */
/** @import {Form} from "./permissions.js" */

const temporaryAccessHint = "If you raise someone's access for a limited time, their current access returns afterwards. If you keep or narrow it, all access ends then.";

/** Returns a field that suggests usernames. @param {string} [value] @returns {[HTMLInputElement, HTMLElement]} */
export const userInput = value => /** @type {never} */ (suggest(el("input", { name: "user", value, required: true, autocomplete: "off" }), act("people").catch(() => [])));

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

/** For an existing grant, the form sends no permissions unless the admin chooses some. @param {string} account @param {Access[]} grants */
export function grantAccess(account, grants) {
  const [user, names] = userInput();
  const fields = permissionFields({ forExistingUser: true });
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
  };

  const read = () => ({ account, user: user.value.trim(), permissions: fields.read(), ...expiry.read() });
  // Without permissions, the API would preview full access for a new user, which this form never gives.
  const preview = livePreview("permissions-preview", async () => expiry.askForDate() || ((fields.read() || findGrant()) && compare(read())));
  preview.follow(user, fields.element, expiry.element);
  const parts = el("div", { class: "permissions" }, field("User", [user, names]), fields.element, expiry.element, remark(temporaryAccessHint), preview.element);
  ask({
    title: "Grant access to " + account, yes: "Grant", fields: [parts],
    act: async (_, out) => {
      const hasMoreToSay = await change(out, "grant", read());
      if (hasMoreToSay) parts.replaceChildren(el("p", { role: "status" }, "The access is granted."));
      return hasMoreToSay;
    },
  });
}

/** @param {Access} grant @param {(saved: Access) => void} onSaved */
export function editPermissions(grant, onSaved) {
  const { handle, nkey: user, app_account: account } = grant;
  const fields = permissionFields({ forExistingUser: true });
  fields.startFrom(grant.form);
  fields.choose(grant.form.mode);
  const expiry = expiryField("For how long", `unchanged (${grant.expires_at ? "until " + when(grant.expires_at) : "no expiry"})`);

  const read = () => ({ account, user, permissions: fields.read(), ...expiry.read() });
  const preview = livePreview("permissions-preview", async () => expiry.askForDate() || compare(read()));
  preview.follow(fields.element, expiry.element);
  preview.refresh();
  const parts = el("div", { class: "permissions" },
    grant.granted_by === "sso" && remark("this access comes from a single sign-on group. If you allow more than the group does, the user keeps the access after leaving the group.", true),
    fields.element, expiry.element, remark(temporaryAccessHint), preview.element,
    remark(`If you change anything, the user's connections to ${account} are closed, and get the new permissions when they reconnect. Their tokens stay valid.`));
  ask({
    title: `Change the permissions of ${handle} in ${account}`, yes: "Save", fields: [parts],
    act: async (_, out) => {
      const done = await act("edit-permissions", { ...read(), shown: grant.rights.summary });
      if (done.grant) onSaved(done.grant);
      parts.remove();
      out.replaceChildren(describeEdit(grant, done.grant), doubt(done) || "");
      return true;
    },
  });
}

/** @param {Access} before @param {Access | null} after as stored, if it could be read */
function describeEdit(before, after) {
  const hasLeftGroup = before.granted_by === "sso" && after && after.granted_by !== "sso";
  return el("div", { class: "permissions" }, el("p", { role: "status" }, "The permissions are saved."),
    after && el("div", { class: "comparison" }, side("Before", showPeriods(before.periods)), side("Now", showPeriods(after.periods))),
    hasLeftGroup && [remark("this access no longer ends when the user leaves their single sign-on group. To undo that, run:", true),
      cmd(`unibusctl account grant ${before.app_account} ${before.handle} --follow-groups`)]);
}
