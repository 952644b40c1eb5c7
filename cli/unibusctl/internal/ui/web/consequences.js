// What a change ends or leaves behind, in the words of the command line.
import { cmd, doubt, sentence } from "./dom.js";
import { act } from "./call.js";
import { el, foreign, plural } from "./parts.js";
import { remark } from "./rights.js";

/**
 * @typedef {{say: string, next?: string, warning?: boolean, step?: boolean, owner?: string, brief?: string}} Note see namedNote in
 *   named_notes.go; a step belongs to the warning before it
 */

/** With more credentials than this, their steps are folded away. */
const maxUnfolded = 3;

/** Returns the owner of each credential that stays valid. @param {Note[] | null | undefined} notes */
export const ownersIn = notes => (notes ?? []).flatMap(note => note.owner ?? []);

/** @param {string} owner */
const showOwner = owner => [el("b", {}, foreign(owner)), ": "];

/** @param {Note} note */
const textOf = note => foreign(sentence(note.say + (note.next ? ":" : "")));

/** @param {Note} note */
const showNote = note => [el("p", {}, note.owner ? showOwner(note.owner) : note.warning && el("b", {}, "Warning. "), textOf(note)), note.next && cmd(note.next)];

/** @param {number} total @param {boolean} isFolded */
const credentialsWarning = (total, isFolded) => el("p", { class: "still-valid" },
  el("b", {}, `Warning: ${plural(total, "credential")} that this user may know ${total === 1 ? "stays valid until you replace it" : "stay valid until you replace them"}.`),
  isFolded && " Select one to see its steps.");

/** Returns the notes of a change, or false if it has none. @param {Note[] | null | undefined} notes */
export function consequences(notes) {
  if (!notes?.length) return false;
  /** @type {{note: Note, steps: Note[]}[]} */
  const items = [];
  for (const note of notes) {
    if (note.step && items.length) items[items.length - 1].steps.push(note);
    else items.push({ note, steps: [] });
  }

  const total = ownersIn(notes).length;
  const isFolded = total > maxUnfolded && notes.some(note => note.step);
  return el("div", { class: "consequences" }, total > 0 && credentialsWarning(total, isFolded), items.map(({ note, steps }) => {
    if (!steps.length) return el("div", {}, showNote(note));
    const summary = el("summary", {}, showOwner(note.owner ?? ""), foreign(note.brief ?? ""));
    return el("details", { open: !isFolded }, summary, el("p", {}, textOf(note)), steps.map(showNote));
  }));
}

/** Makes a change, and keeps the dialog open if a node has not confirmed it, or if there is more to say. @param {HTMLElement} out @param {string} action @param {object} about */
export async function change(out, action, about) {
  const done = await act(action, about);
  // Before a revoke, the dialog has already shown all notes except the warnings and their steps.
  const notes = action === "ungrant" ? done.notes?.filter((/** @type {Note} */ note) => note.warning || note.step) : done.notes;
  const left = [consequences(notes), doubt(done)].filter(Boolean);
  out.replaceChildren(...left);
  return left.length > 0;
}

/**
 * Returns an element that shows what a revoke would do, as soon as that is known. The revoke does not wait for it.
 * @param {{user: string}} about
 */
export function previewRevoke(about) {
  const box = el("div", { "aria-live": "polite" }, el("p", { class: "soft checking" }, "Checking for side effects…"));
  act("preview", about).then(
    notes => box.replaceChildren(...[consequences(notes) || []].flat()),
    () => box.replaceChildren(remark("couldn't check for side effects. This user may know credentials that stay valid.", true)));
  return box;
}
