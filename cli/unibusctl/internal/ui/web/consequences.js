// What a change ends or leaves behind, in the words of the command line.
import { cmd, doubt, sentence } from "./dom.js";
import { act } from "./call.js";
import { el, foreign, plural } from "./parts.js";

/** @typedef {{say: string, next?: string, warning?: boolean, step?: boolean}} Note a step belongs to the warning before it */

/** With more warnings than this, their steps are folded away. */
const maxUnfolded = 3;

/** @param {Note} note */
const textOf = note => [note.warning && el("b", {}, "Warning. "), foreign(sentence(note.say + (note.next ? ":" : "")))];

/** @param {Note} note */
const showNote = note => [el("p", {}, textOf(note)), note.next && cmd(note.next)];

/** Returns the notes of a change, or false if it has none. @param {Note[] | null | undefined} notes */
export function consequences(notes) {
  if (!notes?.length) return false;
  /** @type {{note: Note, steps: Note[]}[]} */
  const items = [];
  for (const note of notes) {
    if (note.step && items.length) items[items.length - 1].steps.push(note);
    else items.push({ note, steps: [] });
  }

  const warnings = items.filter(({ note }) => note.warning);
  const isLong = warnings.length > maxUnfolded;
  const heading = el("p", {}, el("b", {}, `${plural(warnings.length, "credential")} need your attention.`), " Select one to see its steps.");
  return el("div", { class: "consequences" }, items.map(item => [
    isLong && item === warnings[0] && heading,
    item.steps.length ? el("details", { open: !isLong }, el("summary", {}, textOf(item.note)), item.steps.map(showNote)) : el("div", {}, showNote(item.note)),
  ]));
}

/** Makes a change, and keeps the dialog open if a node has not confirmed it, or if there is more to say. @param {HTMLElement} out @param {string} action @param {object} about */
export async function change(out, action, about) {
  const done = await act(action, about);
  // Before a revoke, the dialog has already shown all notes except the warnings.
  const notes = action === "ungrant" ? done.notes?.filter((/** @type {Note} */ note) => note.warning) : done.notes;
  const left = [consequences(notes), doubt(done)].filter(Boolean);
  out.replaceChildren(...left);
  return left.length > 0;
}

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
