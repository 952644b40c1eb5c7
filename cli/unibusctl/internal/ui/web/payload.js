// A payload with its headers, as a broker shows it. All of it is text.
import { el, foreign, sizeOf, soft } from "./parts.js";

/**
 * @typedef {{n: number, seq: number, at: string, name: string, topic: string, text: string, size: number, whole: boolean,
 *   headers: [string, string][]}} Message
 * @typedef {Pick<Message, "text" | "size" | "whole" | "headers"> & {dump?: string}} Content dump is the beginning of binary data
 */

const previewLength = 160;
const maxIndent = 20;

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

/** @param {Content} message */
function details(message) {
  return el("div", {},
    message.text !== "" && el("div", { class: "fixed" }, el("pre", { tabIndex: 0 }, formatJSON(message.text)), el("button", { type: "button", class: "btn add" }, "Copy")),
    message.dump && el("div", { class: "fixed dump" }, el("pre", { tabIndex: 0 }, message.dump)),
    !message.whole && Boolean(message.text || message.dump) && el("p", { class: "soft" }, `This is the beginning of ${sizeOf(message.size)}.`),
    message.headers.length ? el("dl", { class: "headers" }, message.headers.map(([name, value]) => el("div", {}, el("dt", {}, foreign(name)), el("dd", {}, foreign(value))))) :
      el("p", { class: "soft" }, "No headers."));
}

/**
 * Returns the first line of a payload, which opens to all of it and its headers.
 * @param {string} id
 * @param {Content} message
 */
export function payload(id, message) {
  const preview = message.text ? el("code", {}, foreign(message.text.slice(0, previewLength))) : soft(message.size ? `${sizeOf(message.size)} of binary data` : "empty");
  const box = el("details", { id, class: "payload", open: opened.has(id) }, el("summary", { id: id + "-summary", data: { row: "" } }, preview), opened.has(id) && details(message));
  // The event toggle comes too late: a busy list may have replaced the element by then.
  box.firstElementChild?.addEventListener("click", () => {
    if (opened.delete(id)) return box.lastElementChild?.remove();
    opened.add(id);
    box.append(details(message));
  });
  return box;
}
