// The form that changes a user's role in the cluster, and when all their access expires.
import { choice, field, when } from "./dom.js";
import { act } from "./call.js";
import { change, showPreview } from "./consequences.js";
import { expiryField } from "./expiry.js";
import { ask, el } from "./parts.js";
import { showFault, showPeriods } from "./periods.js";
import { livePreview, pinnedWarning, side } from "./preview.js";
import { remark } from "./rights.js";

/** @import {Expiry} from "./expiry.js" */
/** @import {UserDetail} from "./user.js" */

export const roleChoices = { member: "Member: only what they are granted", auditor: "Auditor: can inspect, but not change", admin: "Admin: manages users and access" };
const millisecondsPerHour = 3600e3;

/** @param {Expiry} expiry @param {string | null} current */
function expiresAt(expiry, current) {
  if (expiry.for) return new Date(Date.now() + expiry.for * millisecondsPerHour).toISOString();
  return expiry.permanent ? null : expiry.until ?? current;
}

/** @param {string} role @param {string | null} end */
function showRole(role, end) {
  const hasExpired = end !== null && Date.parse(end) <= Date.now();
  return showPeriods(hasExpired ? [] : [{ role, expires_at: end ?? undefined }]);
}

/** @param {UserDetail} user */
export function editUser(user) {
  const role = /** @type {HTMLSelectElement} */ (choice("role", roleChoices, user.role));
  const current = user.state === "expired" ? "expired " + when(user.expires_at) : user.expires_at ? "until " + when(user.expires_at) : "no expiry";
  const expiry = expiryField("They can log in", `unchanged (${current})`);
  const read = () => ({ user: user.nkey, user_revision: user.revision, role: role.value === user.role ? "" : role.value, ...expiry.read() });

  const preview = livePreview("user-preview", async () => {
    if (expiry.askForDate()) return expiry.askForDate();
    const end = expiresAt(expiry.read(), user.expires_at);
    const isChanged = role.value !== user.role || end !== user.expires_at;
    return [
      side("Before", showRole(user.role, user.expires_at)), side("After", showRole(role.value, end)),
      isChanged && end && pinnedWarning(`at the expiry, ${user.handle} loses all access, not just this role. Their login tokens then end permanently.`),
      isChanged && await act("preview-user", read()).then(showPreview, showFault),
    ];
  });
  preview.follow(role, expiry.element);
  preview.refresh();

  const parts = el("div", { class: "permissions" },
    el("p", {}, `This applies to the whole cluster. To promote ${user.handle} in one account, even just for a day, cancel and choose `,
      el("b", {}, "Change permissions"), " next to that account."),
    field("Cluster role", role), expiry.element,
    user.account && remark("This user signs in with single sign-on, so their access also ends if they stop signing in or leave their groups."),
    user.role_group && remark(`Their current role comes from the group ${user.role_group}.`), preview.element);
  ask({
    title: `Edit the cluster role or login expiry of ${user.handle}`, yes: "Save", fields: [parts],
    act: async (_, out) => {
      const hasMoreToSay = await change(out, "edit-user", read());
      if (hasMoreToSay) parts.replaceChildren(el("p", { role: "status" }, "The change is saved."));
      return hasMoreToSay;
    },
  });
}
