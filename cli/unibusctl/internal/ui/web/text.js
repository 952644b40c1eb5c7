// What people and programs write, as elements: links that can be clicked, and fixed width for
// what came from a terminal or stands between fences. Foreign text only becomes text nodes.
import { el, ask } from "./dom.js";
import { formatInline } from "./inline.js";

const mostLinks = 50; // in one message

// A link ends at white space, at control and direction characters, and at the sign that stands
// for them.
const link = /\bhttps?:\/\/[^\s\u0000-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufffd<>"]+/gi;

// here reports whether an address leads to this machine, where a link could press a button of
// some other program.
const here = host => host === location.hostname || /(^|\.)localhost\.?$/.test(host) || /^(127\.|0\.0\.0\.0$|\[::1?\]$|\[::ffff:(7f|0:0))/.test(host);

function parse(text) {
  let url;
  try { url = new URL(text); } catch { return; }
  return /^https?:$/.test(url.protocol) && !url.username && !url.password && !here(url.hostname) ? url : undefined;
}

// Punctuation at the end belongs to the sentence, and a bracket to the one before the link.
function ends(s) {
  const foreign = ".,;:!?'*_" + (s.includes("(") ? "" : ")") + (s.includes("[") ? "" : "]");
  let end = s.length;
  while (foreign.includes(s[end - 1])) end--;
  return s.slice(0, end);
}

export function anchor(text, says = text) {
  const url = parse(text);
  if (!url) return says;
  const named = text.slice(text.indexOf("//") + 2).split(/[/?#\\]/, 1)[0].replace(/:\d*$/, "").toLowerCase();
  if (named === url.hostname && !/(^|\.)xn--/.test(named)) return el("a", { href: url.href, target: "_blank", rel: "noopener noreferrer" }, says);
  // The name is not what it looks like, so the page shows what the browser would ask.
  return el("button", { type: "button", class: "link", onclick: () => ask({
    title: "Open " + url.hostname + "?", text: "The link looks like " + named + ".", yes: "Open it", bad: true, keep: "Stay here",
    act: async () => { window.open(url.href, "_blank", "noopener,noreferrer"); },
  }) }, says, el("small", {}, " (" + url.hostname + ")"));
}

// links returns a text in which links can be clicked.
export function links(text, left = { n: mostLinks }) {
  const out = [];
  let at = 0;
  for (const m of text.matchAll(link)) {
    if (left.n-- <= 0) break;
    const found = ends(m[0]);
    out.push(text.slice(at, m.index), anchor(found));
    at = m.index + found.length;
  }
  out.push(text.slice(at));
  return out.filter(part => part !== "");
}

// fixed reports whether a text came from a terminal: several of its lines have columns or are
// indented, and are no list.
const fixed = text => text.split("\n").filter(line => / {2}|\t/.test(line) && !/^\s*([-*•]|\d+\.) /.test(line)).length > 1;

const terminal = (parts, stored) => el("div", { class: "fixed", whole: () => stored }, el("pre", { tabIndex: 0 }, parts), stored !== undefined && el("button", { type: "button", class: "btn add" }, "Copy"));
const prose = parts => el("p", { dir: "auto" }, parts);

// pieces splits a text at its fences. Every second piece stood between two.
const pieces = text => text.includes("```") ? text.split(/^```[\w+-]*[ \t\r]*(?:\n|$)/m).map(part => part.replace(/\r?\n$/, "")) : [text];

// written returns the paragraphs of a text, which may be the beginning of message.text. Copy gives a piece as it is
// stored, so it is offered only for one that the page has in full.
export function written(text, reader = "", message = { text, whole: true }) {
  const left = { n: mostLinks }, stored = pieces(message.exact ?? message.text);
  if (stored.length !== pieces(message.text).length) stored.length = 0; // an invisible character has changed a fence
  else if (!message.whole) stored.pop();
  const paragraph = (part, verbatim, i) => verbatim ? terminal(links(part, left), stored[i]) : prose(formatInline(part, reader, s => links(s, left)));
  if (!text.includes("```")) return [paragraph(text, fixed(text), 0)];
  return pieces(text).map((part, i) => part && paragraph(part, i % 2, i)).filter(Boolean);
}
