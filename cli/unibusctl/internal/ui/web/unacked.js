// Shows the message that a consumer is waiting on, and lets the user skip it. It is read on request, with the user's own grant.
import { put, sentence, trouble } from "./dom.js";
import { act } from "./call.js";
import { ask, button, code, el, exactTime, foreign, hiddenSection, sizeOf } from "./parts.js";
import { payload } from "./payload.js";

/** @import {Consumer} from "./consumers.js" */
/** @import {Stored} from "./stored.js" */
/**
 * @typedef {{account: string, stream: string, consumer: string}} Target
 * @typedef {{created_at: string, message: object | null, preview: Stored | null, note?: string, warning: string, cannot_skip: string}} Unacked
 */

const id = "unacked";
const downloadTimeout = 60_000;

/** @param {Target} target */
const keyOf = target => [target.account, target.stream, target.consumer].join("/");
/** @param {Target} target */
const isShown = target => document.getElementById(id)?.dataset.key === keyOf(target);

/** Offers to show the selected consumer's message. New statistics never replace a message that is on screen. @param {Consumer | undefined} c */
export function offerUnacked(c) {
  const target = c && { account: c.app_account, stream: c.stream, consumer: c.name };
  if (target && isShown(target)) return;
  if (target && c.unacked > 0) draw(target, button("unacked-show", "Show message", () => load(target)));
  else put(hiddenSection(id));
}

/** @param {Target} target @param {unknown[]} content */
function draw(target, ...content) {
  put(el("section", { id, class: "part unacked", "aria-label": "Oldest unacknowledged message", data: { key: keyOf(target) } },
    el("header", {}, el("h2", {}, "Oldest unacknowledged message of ", foreign(target.consumer))), content));
}

/** @param {Target} target @param {string} [outcome] what the user has just done */
async function load(target, outcome) {
  if (!isShown(target)) return;
  draw(target, el("p", { class: "soft" }, "Loading…"));
  const content = await act("unacked", target).then(found => describe(target, found), fault => [trouble(fault), refreshButton(target)]);
  if (isShown(target)) draw(target, outcome && el("p", { role: "status" }, outcome), content);
}

/** @param {Target} target */
const refreshButton = target => button("unacked-show", "Refresh", () => load(target));

/** @param {Target} target @param {Unacked} found */
function describe(target, found) {
  const m = found.preview;
  const note = found.note && el("p", {}, foreign(found.note));
  if (!m) return [note, refreshButton(target)];
  return [
    el("p", {}, `Message ${m.seq} on `, code(m.subject), `, ${sizeOf(m.size)}, stored at `, exactTime(m.at)),
    payload(`unacked-${keyOf(target)}-${m.seq}`, m),
    note,
    found.cannot_skip && el("p", { class: "soft" }, "You can't skip this message. ", foreign(sentence(found.cannot_skip))),
    el("div", { class: "row" }, refreshButton(target), button("unacked-download", "Download", () => download(found, m.seq)),
      !found.cannot_skip && button("unacked-skip", "Skip…", () => confirmSkip(target, found, m.seq), "bad")),
  ];
}

/** @param {Unacked} found @param {number} seq */
function download(found, seq) {
  const url = URL.createObjectURL(new Blob([JSON.stringify(found.message)], { type: "application/json" }));
  el("a", { href: url, download: `message-${seq}.json` }).click();
  setTimeout(() => URL.revokeObjectURL(url), downloadTimeout);
}

/** @param {Target} target @param {Unacked} found @param {number} seq */
function confirmSkip(target, found, seq) {
  ask({
    title: `Skip message ${seq}?`,
    fields: [
      el("p", {}, "Consumer ", code(target.consumer), " will never deliver it again. Other consumers aren't affected."),
      found.note && el("p", {}, foreign(found.note)),
      el("p", {}, found.warning ? el("b", {}, found.warning) : "The message stays in the stream."),
      found.warning && el("p", {}, button("unacked-save", "Download a copy", () => download(found, seq))),
    ],
    yes: "Skip message",
    bad: true,
    act: async () => {
      await act("skip", { ...target, seq, created_at: found.created_at });
      await load(target, `Skipped message ${seq}.`);
    },
  });
}
