// The files of the room that is shown: in the conversation, and in the list beside it.
import { trouble } from "./dom.js";
import { act, call } from "./call.js";
import { here as shared } from "./here.js";
import { ask, el, foreign, sizeOf, soft } from "./parts.js";
import { saveFile } from "./payload.js";
import { sideList } from "./side_list.js";

/** @typedef {{name: string, size: number, created_at: string}} File */

/** @type {{room: string, about?: {files: File[] | null}, grant?: {role: string, topics?: object}}} */
const here = shared;

/** The list of files is read only every few seconds, so it may lack a file whose message is younger than this. */
const listingDelay = 60e3;
const maxListedFiles = 50;

/** Reports whether the user may upload and delete files. */
export const mayChangeFiles = () => Boolean(here.grant && here.grant.role !== "reader" && !here.grant.topics);

/** @param {string} name */
export const findFile = name => here.about?.files?.find(f => f.name === name);

/** Saves a file. If the download breaks off, it shows an error and saves nothing. @param {HTMLElement} button @param {string} name */
async function download(button, name) {
  const row = button.closest("li, .msg");
  row?.querySelector(".fault")?.remove();
  button.toggleAttribute("disabled", true);
  try {
    saveFile(name, await (await call(`/rooms/${here.room}/files/${encodeURIComponent(name)}`)).blob());
  } catch (fault) {
    row?.append(trouble(fault));
  }
  button.toggleAttribute("disabled", false);
}

/** @param {string} name @param {object} props @param {unknown[]} label */
const downloadButton = (name, props, ...label) =>
  el("button", { ...props, onclick: (/** @type {{currentTarget: HTMLElement}} */ e) => download(e.currentTarget, name) }, label);

/** Brings a file's row up to date with the list of files. @param {HTMLElement} row */
function refresh(row) {
  const { name = "", at = "", wasListed } = row.dataset;
  const listed = findFile(name);
  const isGone = !listed && Boolean(here.about?.files) && (Boolean(wasListed) || Date.now() - Date.parse(at) > listingDelay);
  if (listed) row.dataset.wasListed = "true";
  row.children[1].textContent = listed ? sizeOf(listed.size) : isGone ? "not in the room any more" : "";
  row.children[2].toggleAttribute("hidden", isGone);
  return row;
}

/** Returns a file as the conversation shows it. @param {string} name @param {string} at when it was announced */
export const fileRow = (name, at) =>
  refresh(el("div", { class: "file", data: { name, at } }, foreign(name), soft(""), downloadButton(name, { class: "btn" }, "Download")));

export const refreshFileRows = () => document.querySelectorAll("#said .file").forEach(row => refresh(/** @type {HTMLElement} */ (row)));

/** @param {File} file */
function deleteFile({ name }) {
  const { room } = here;
  ask({
    title: "Delete this file permanently?", yes: "Delete", keep: "Keep", bad: true,
    fields: [el("p", {}, el("b", {}, foreign(name)), ` is deleted for all members of ${room}. Those who have downloaded it, and older backups, still have it.`)],
    act: async () => { await act("delete-file", { room, name }); },
  });
}

/** @param {File[]} files */
const drawFiles = files => el("ul", { class: "files" }, files.map(f => el("li", {},
  downloadButton(f.name, { id: "file-" + f.name, class: "btn add" }, foreign(f.name), el("small", {}, sizeOf(f.size))),
  mayChangeFiles() && el("button", { id: "delete-file-" + f.name, class: "btn add delete", "aria-label": "Delete " + f.name, onclick: () => deleteFile(f) }, "Delete"))));

/** Returns the list of files for the side of the page. @param {File[]} files @param {() => void} redraw */
export function fileList(files, redraw) {
  if (!files.length) return el("p", { class: "soft" }, "None");
  return sideList({ noun: "file", items: files, limit: maxListedFiles, nameOf: f => f.name, draw: drawFiles, redraw });
}
