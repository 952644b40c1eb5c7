// What a change ends or leaves behind, in the words of the command line.
import { cmd, doubt, sentence, when } from "./dom.js";
import { act } from "./call.js";
import { el, foreign, plural } from "./parts.js";
import { pinnedWarning, pinWarnings } from "./preview.js";

/** @import {Credential} from "./secrets.js" */
/**
 * @typedef {{notes: Note[] | null, warnings: string[]}} Preview see changePreview in consequences.go
 * @typedef {{say: string, next?: string, warning?: boolean, step?: boolean, owner?: string, brief?: string,
 *   credential?: Credential}} Note see namedNote in named_notes.go; a step belongs to the warning before it
 */

/** With more credentials than this, their steps are folded away. */
const maxUnfolded = 3;

/** Returns the owner of each credential that stays valid. @param {Note[] | null | undefined} notes */
export const ownersIn = notes => (notes ?? []).flatMap(note => note.owner ?? []);

/** @param {string} owner */
const showOwner = owner => [el("b", {}, foreign(owner)), ": "];

/** The command line writes times in UTC, and the page in the reader's time zone. */
const utcTime = /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g;

/** @param {Note} note */
const textOf = note => foreign(sentence(note.say.replace(utcTime, at => when(at)) + (note.next ? ":" : "")));

/** @param {Note} note */
const showNote = note => [el("p", {}, note.owner ? showOwner(note.owner) : note.warning && el("b", {}, "Warning. "), textOf(note)), note.next && cmd(note.next)];

/** @param {number} total @param {boolean} isFolded */
const credentialsWarning = (total, isFolded) => el("p", { class: "still-valid" },
  el("b", {}, `Warning: ${plural(total, "credential")} that this user may know ${total === 1 ? "stays valid until you replace it" : "stay valid until you replace them"}.`),
  isFolded && " Select one to see its steps.");

/**
 * Returns the notes of a change, or false if it has none.
 * @param {Note[] | null | undefined} notes
 * @param {(credential: Credential) => unknown} [actionsFor] returns what to offer for a credential that stays valid
 */
export function consequences(notes, actionsFor) {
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
    const actions = note.credential && actionsFor?.(note.credential);
    if (!steps.length) return el("div", {}, showNote(note), actions);
    const summary = el("summary", {}, showOwner(note.owner ?? ""), foreign(note.brief ?? ""));
    return el("details", { open: !isFolded }, summary, el("p", {}, textOf(note)), steps.map(showNote), actions);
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

/** @param {Preview} preview */
export const showPreview = ({ notes, warnings }) => [warnings.map(pinnedWarning), Boolean(notes?.length) && el("div", { class: "whole-row" }, consequences(notes))];

/**
 * Returns an element that shows what revoking or suspending a user would do, as soon as that is known. A slow node must not
 * hold up such a change, so its dialog doesn't wait for this, and has to name the kinds of consequence itself.
 * @param {Promise<Preview>} request
 */
export function previewLoss(request) {
  const box = el("div", { "aria-live": "polite" }, el("p", { class: "soft checking" }, "Checking for side effects…"));
  const failure = () => pinnedWarning("couldn't check for side effects. This user may know credentials that stay valid.");
  request.then(showPreview, failure).then(content => {
    box.replaceChildren(...el("div", {}, content).childNodes);
    pinWarnings(box);
  });
  return box;
}
