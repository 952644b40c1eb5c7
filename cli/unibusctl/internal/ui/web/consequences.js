// What a change ends or leaves behind, in the words of the command line.
import { cmd, sentence } from "./dom.js";
import { act } from "./call.js";
import { el } from "./parts.js";

/** @typedef {{say: string, next?: string, warning?: boolean}} Note */

/** @param {Note} note */
const showNote = note => [el("p", {}, note.warning && el("b", {}, "Warning. "), sentence(note.say + (note.next ? ":" : ""))), note.next && cmd(note.next)];

/** Returns the notes of a change, or false if it has none. @param {Note[] | null | undefined} notes */
export const consequences = notes => Boolean(notes?.length) && el("div", { class: "consequences" }, notes?.map(showNote));

/**
 * Returns an element that shows what a revoke would do, as soon as that is known. The revoke does not wait for it.
 * @param {{user: string, account?: string}} about
 */
export function previewRevoke(about) {
  const box = el("div", { "aria-live": "polite" });
  act("preview", about).then(
    notes => box.append(consequences(notes) || ""),
    () => box.append(el("p", { class: "soft" }, "Could not load the side effects of this change.")));
  return box;
}
