// Inline formatting of message text: code between backticks, and mentions of the reader.
// Text only ever becomes text nodes.

/** @typedef {string | Node} Part */

// Limits the elements in one paragraph, so that a message cannot make the page slow.
const maxSpans = 100;
const codeSpan = /(?<!`)`([^`\n]+)`(?!`)/g;
// The word boundaries of mentions in notifications.go, so that what notifies is also marked.
const word = /@?[\p{L}\p{Nd}_.-]+/gu;

/**
 * @param {string} tag
 * @param {string} className
 * @param {Part[]} parts
 */
function wrap(tag, className, parts) {
  const element = document.createElement(tag);
  element.className = className;
  element.append(...parts);
  return element;
}

/**
 * Marks each occurrence of handle as a word, with or without "@" and in any case.
 * @param {string} text
 * @param {string} handle
 * @returns {Part[]}
 */
function markMentions(text, handle) {
  const name = handle.toLowerCase();
  if (!name || !text.toLowerCase().includes(name)) return [text];
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(word)) {
    if (parts.length >= 2 * maxSpans) break;
    const found = /^(@?[.-]*)(.*)$/.exec(match[0]) ?? ["", "", ""];
    const [, prefix, rest] = found;
    if (rest.slice(0, name.length).toLowerCase() !== name || /[^.-]/.test(rest.slice(name.length))) continue;
    const start = match.index + (prefix === "@" ? 0 : prefix.length);
    const stop = match.index + prefix.length + name.length;
    parts.push(text.slice(end, start), wrap("mark", "mention", [text.slice(start, stop)]));
    end = stop;
  }
  return [...parts, text.slice(end)];
}

/**
 * Formats one paragraph. Code is shown verbatim, without links or mentions.
 * @param {string} text
 * @param {string} reader the handle to mark; empty: none
 * @param {(text: string) => Part[]} linkify
 * @returns {Part[]}
 */
export function formatInline(text, reader, linkify) {
  /** @param {string} prose */
  const format = prose => linkify(prose).flatMap(part => typeof part === "string" ? markMentions(part, reader) : [part]);
  const parts = [];
  let end = 0, spans = 0;
  for (const match of text.matchAll(codeSpan)) {
    if (spans++ === maxSpans) break;
    parts.push(...format(text.slice(end, match.index)), wrap("code", "inline", [match[1]]));
    end = match.index + match[0].length;
  }
  return [...parts, ...format(text.slice(end))];
}
