// The previews and results of the forms that add a member to a room, change their role, or remove them.
import { cmd, doubt } from "./dom.js";
import { act } from "./call.js";
import { el } from "./parts.js";
import { showComparison, showFault } from "./periods.js";
import { livePreview, pinnedWarning, side } from "./preview.js";

/** Returns what is left to say after a member was added. @param {{invited?: boolean, key_command?: string}} change */
export const afterAdding = change => [
  change.invited && el("p", {}, "They are invited, and become a member once they accept."),
  change.key_command && el("div", {}, el("p", {}, "They can't read this encrypted room until one of its owners runs:"), cmd(change.key_command)),
  doubt(change),
].filter(Boolean);

/** Returns the warnings about removing a member. @param {string} room @param {string} user an nkey */
export const removalWarnings = (room, user) =>
  act("preview-removal", { room, user }).then((/** @type {string[]} */ warnings) => warnings.map(pinnedWarning), showFault);

/**
 * Adds a preview of the member's access to an open dialog.
 * @param {HTMLElement} dialog
 * @param {(form: HTMLFormElement) => {room: string, user: string, role: string}} readRequest returns what the form would send; no role
 *   removes the member
 */
export function previewMembership(dialog, readRequest) {
  const form = /** @type {HTMLFormElement} */ (dialog.querySelector("form"));
  const preview = livePreview("member-preview", async () => {
    const request = readRequest(form);
    if (!request.role) return [await removalWarnings(request.room, request.user), side("After", "No access")];
    return request.user !== "" && act("preview-member", request).then(showComparison, showFault);
  });
  [...form.querySelectorAll(":scope > .field")].at(-1)?.after(preview.element);
  preview.follow(form);
  preview.refresh();
}
