// The preview in the forms that add a member to a room, or change their role.
import { act } from "./call.js";
import { showComparison, showFault } from "./periods.js";
import { livePreview, side } from "./preview.js";

/**
 * Adds a preview of the member's access to an open dialog.
 * @param {HTMLElement} dialog
 * @param {(form: HTMLFormElement) => {user: string, role: string}} readRequest returns what the form would send; no role removes the member
 */
export function previewMembership(dialog, readRequest) {
  const form = /** @type {HTMLFormElement} */ (dialog.querySelector("form"));
  const preview = livePreview("member-preview", async () => {
    const request = readRequest(form);
    if (!request.role) return side("After", "No access");
    return request.user !== "" && act("preview-member", request).then(showComparison, showFault);
  });
  [...form.querySelectorAll(":scope > .field")].at(-1)?.after(preview.element);
  preview.follow(form);
  preview.refresh();
}
