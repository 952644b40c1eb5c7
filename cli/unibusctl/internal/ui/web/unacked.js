// A consumer's settings, why it delivers nothing, and the message that it is waiting on, which the user can skip. They are read on
// request, with the user's own grant.
import { lasts, put, sentence, trouble } from "./dom.js";
import { act } from "./call.js";
import { offerAccess } from "./own_access.js";
import { ask, button, code, count, el, exactTime, foreign, hiddenSection, sizeOf } from "./parts.js";
import { payload, saveFile } from "./payload.js";
import { labelled } from "./rights.js";

/** @import {Consumer} from "./consumers.js" */
/** @import {Stored} from "./stored.js" */
/**
 * @typedef {{account: string, stream: string, consumer: string}} Target
 * @typedef {{created_at: string, filters: string[], ack_policy: string, ack_wait_seconds: number,
 *   max_unacked: number, max_deliver: number, obstacles: {summary: string, advice: string}[], message: object | null,
 *   preview: Stored | null, note?: string, warning: string, cannot_skip: string}} Unacked
 */

const id = "unacked";
let access = { hasGrant: false, isAdmin: false };

/** @param {Target} target */
const keyOf = target => [target.account, target.stream, target.consumer].join("/");
/** Reports whether the user has asked for this consumer's details, and they are still on screen. @param {Target} target */
const isShown = target => document.getElementById(id)?.dataset.key === keyOf(target);

/** @param {boolean} hasGrant for the account @param {boolean} isAdmin */
export function setAccess(hasGrant, isAdmin) {
  access = { hasGrant, isAdmin };
}

/** Offers to show the selected consumer's details. New statistics never replace details that are on screen. @param {Consumer | undefined} c */
export function offerUnacked(c) {
  if (!c) return put(hiddenSection(id));
  const target = { account: c.app_account, stream: c.stream, consumer: c.name };
  if (access.hasGrant && isShown(target)) return;

  const purpose = "Its settings, what keeps it from delivering, and its oldest unacknowledged message";
  put(section(target, "", access.hasGrant ?
    [el("p", { class: "soft" }, purpose + "."), button("unacked-show", c.unacked > 0 ? "Show message" : "Show details", () => load(target))] :
    [el("p", { class: "soft" }, purpose + " are only for users with a grant for this account."), offerAccess(target.account, access.isAdmin)]));
}

/** @param {Target} target @param {string} key see isShown @param {unknown[]} content */
const section = (target, key, ...content) => el("section", { id, class: "part unacked", "aria-label": "Details of the consumer", data: { key } },
  el("header", {}, el("h2", {}, "Details of ", foreign(target.consumer))), content);

/** @param {Target} target @param {string} [outcome] what the user has just done */
async function load(target, outcome) {
  put(section(target, keyOf(target), el("p", { class: "soft" }, "Loading…")));
  const content = await act("unacked", target).then(found => describe(target, found), fault => [trouble(fault), refreshButton(target)]);
  if (isShown(target)) put(section(target, keyOf(target), outcome && el("p", { role: "status" }, outcome), content));
}

/** @param {Target} target */
const refreshButton = target => button("unacked-show", "Refresh", () => load(target));

/** @param {Unacked} found */
function settingsOf(found) {
  /** @param {number} n */
  const limit = n => [n > 0 ? count(n) : "no limit"];
  const ackWait = found.ack_wait_seconds < 1 ? `${Math.round(1000 * found.ack_wait_seconds)}ms` : lasts(1000 * found.ack_wait_seconds);
  const acks = found.ack_policy === "none" ? [] :
    [{ label: "ack wait", values: [ackWait] }, { label: "max deliver", values: limit(found.max_deliver) }, { label: "max ack pending", values: limit(found.max_unacked) }];
  return labelled([{ label: "filter", values: found.filters }, { label: "ack policy", values: [found.ack_policy] }, ...acks]);
}

/** @param {Target} target @param {Unacked} found */
function describe(target, found) {
  const m = found.preview;
  const state = [found.obstacles.map(o => el("p", { class: "obstacle" }, el("b", {}, foreign(o.summary)), " ", o.advice)), settingsOf(found)];
  const note = found.note && el("p", {}, foreign(found.note));
  if (!m) return [state, note, refreshButton(target)];
  return [
    state,
    el("p", {}, `Message ${m.seq} on `, code(m.subject), `, ${sizeOf(m.size)}, stored at `, exactTime(m.at)),
    payload(`unacked-${keyOf(target)}-${m.seq}`, m),
    note,
    found.cannot_skip && el("p", { class: "soft" }, "You can't skip this message. ", foreign(sentence(found.cannot_skip))),
    el("div", { class: "row" }, refreshButton(target), button("unacked-download", "Download as JSON", () => download(found, m.seq)),
      !found.cannot_skip && button("unacked-skip", "Skip…", () => confirmSkip(target, found, m.seq), "bad")),
  ];
}

/** Saves the message with its subject and headers, and its payload in Base64. @param {Unacked} found @param {number} seq */
const download = (found, seq) => saveFile(`message-${seq}.json`, JSON.stringify(found.message));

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
      if (isShown(target)) await load(target, `Skipped message ${seq}.`);
    },
  });
}
