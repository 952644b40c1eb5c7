// A payload with its headers, as a broker shows it. All of it is text.
import { trouble } from "./dom.js";
import { el, foreign, sizeOf, soft } from "./parts.js";

/**
 * @typedef {{n: number, seq: number, at: string, name: string, topic: string, text: string, exact?: string, size: number,
 *   whole: boolean, headers: [string, string][]}} Message
 * @typedef {Pick<Message, "text" | "exact" | "size" | "whole" | "headers"> & {dump?: string}} Content dump is the beginning of binary data
 */

const previewLength = 160;
const maxIndent = 20;
const downloadTimeout = 60_000;

/**
 * Indents JSON, and returns other text as it is. It keeps each token, because parsing would round large numbers.
 * @param {string} text
 */
export function formatJSON(text) {
  try { JSON.parse(text); } catch { return text; }
  let depth = 0;
  const newLine = () => "\n" + "  ".repeat(Math.min(depth, maxIndent));
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, token => {
    if (token === "{" || token === "[") { depth++; return token + newLine(); }
    if (token === "}" || token === "]") { depth--; return newLine() + token; }
    if (token === ",") return token + newLine();
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s+/g, "");
  });
}

/** The payloads that the person has opened. They stay open when their list changes. @type {Set<string>} */
const opened = new Set();

/** Lets the browser save a file. @param {string} name @param {BlobPart} content */
export function saveFile(name, content) {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  el("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), downloadTimeout);
}

/** Shows a payload's text. Copy gives the stored text instead of the formatted one, so it is offered only if that is complete. @param {Content} message */
const textOf = ({ text, exact = text, whole }) => el("div", { class: "fixed", whole: () => exact },
  el("pre", { tabIndex: 0 }, formatJSON(text)), whole && el("button", { type: "button", class: "btn add" }, "Copy"));

/** @param {() => Promise<void>} download */
export function downloadButton(download) {
  const outcome = el("div", {});
  const onclick = () => download().then(() => outcome.replaceChildren(), fault => outcome.replaceChildren(trouble(fault)));
  return [el("button", { type: "button", class: "btn small download", onclick }, "Download"), outcome];
}

/** @param {Content} message @param {() => Promise<void>} [download] */
function details(message, download) {
  return el("div", {},
    message.text !== "" && textOf(message),
    message.exact && el("p", { class: "soft" }, "This contains invisible characters or unusual line breaks, which are shown differently here.", message.whole && " Copy keeps them."),
    message.dump && el("div", { class: "fixed dump" }, el("pre", { tabIndex: 0 }, message.dump)),
    !message.whole && Boolean(message.text || message.dump) && el("p", { class: "soft" }, `This is the beginning of ${sizeOf(message.size)}.`),
    message.headers.length ? el("dl", { class: "headers" }, message.headers.map(([name, value]) => el("div", {}, el("dt", {}, foreign(name)), el("dd", {}, foreign(value))))) :
      el("p", { class: "soft" }, "No headers."),
    download && downloadButton(download));
}

/**
 * Returns the first line of a payload, which opens to all of it and its headers.
 * @param {string} id
 * @param {Content} message
 * @param {() => Promise<void>} [download] saves the whole payload
 */
export function payload(id, message, download) {
  const preview = message.text ? el("code", {}, foreign(message.text.slice(0, previewLength))) : soft(message.size ? `${sizeOf(message.size)} of binary data` : "empty");
  const box = el("details", { id, class: "payload", open: opened.has(id) }, el("summary", { id: id + "-summary", data: { row: "" } }, preview), opened.has(id) && details(message, download));
  // The event toggle comes too late: a busy list may have replaced the element by then.
  box.firstElementChild?.addEventListener("click", () => {
    if (opened.delete(id)) return box.lastElementChild?.remove();
    opened.add(id);
    box.append(details(message, download));
  });
  return box;
}
