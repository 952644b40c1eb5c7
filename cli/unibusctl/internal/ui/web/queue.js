// One queue: its figures and graphs, its dead letters, and what an owner can do about them.
import { cmd, put, trouble } from "./dom.js";
import { act } from "./call.js";
import { withGaps } from "./gaps.js";
import { age, ask, button, count, dangerButton, el, failures, foreign, graph, headline, layOut, periodOf, perSecond, plural, soft, table, tiles, unavailable } from "./parts.js";
import { payload } from "./payload.js";
import { downloadOf } from "./room_payload.js";

/** @import {Column, Finding, Update} from "./parts.js" */
/** @import {Message} from "./payload.js" */
/**
 * @typedef {{room: string, name: string, paused: boolean, waiting: number, oldest_at: string | null, running: number, delayed: number,
 *   idle_workers: number, dead_letters: number, lost_jobs: number, needs_worker?: boolean, finding: Finding,
 *   history: {at: number, waiting: number, rate: number}[]}} Queue
 * @typedef {{job: number, seq: number, topic: string, nkey: string, handle?: string, time: string, deliveries: number, reason: string,
 *   omitted?: string}} Letter
 * @typedef {Queue & {owner: boolean, letters: Letter[], next: number}} Page
 * @typedef {{job: number, why: string}} Skipped
 * @typedef {{done: number[], unconfirmed: Skipped[], refused: Skipped[], through: number}} Result
 * @typedef {{jobs?: number[], all?: boolean, confirm?: boolean, through?: number}} Selection
 */

/** A queue is sampled less often while its page is closed, because the rooms take turns. */
const slowestSampling = 30e3;
const sections = ["figures", "graphs", "letters"];
const maxNamedJobs = 5;

/** @type {Page | undefined} */
let page;
let cursor = "";
/** The payloads of the letters on this page, by sequence number; null if the room has none. @type {Map<number, Message | null>} */
let payloads = new Map();
let isReading = false;

/** @param {HTMLElement} main @param {string} at ROOM/NAME, and the cursor of a later page */
export function show(main, at) {
  cursor = at.split("/")[2] ?? "";
  page = undefined;
  payloads = new Map();
  layOut(main, ...sections);
  main.lastElementChild?.before(el("div", { id: "outcome", class: "outcome", role: "status", data: { queue: at.split("/", 2).join("/") } }));
}

/** @param {Update<Page>} update */
export function heard(update) {
  page = update.data;
  if (!page) return unavailable("This queue is not available.", update.fault, ...sections);
  draw(page);
  readPayloads(page);
}

/** @param {Queue} q */
const unfinished = q => q.waiting + q.running + q.delayed;

/** @param {Page} q */
function draw(q) {
  const state = q.finding.text || (unfinished(q) ? "has " + plural(unfinished(q), "unfinished job") : "has finished all its jobs");
  headline([el("a", { href: "#/rooms/" + q.room }, q.room), `/${q.name} ${state}.`], q.owner && el("div", { class: "row" },
    q.paused ? button("resume", "Resume", () => setPaused(q, "resume"), "main") : button("pause", "Pause", () => setPaused(q, "pause")),
    unfinished(q) > 0 && button("purge", "Purge", () => purge(q), "bad")));
  put(tiles("figures", [["Waiting", count(q.waiting)], ["Oldest", age(q.oldest_at)], ["Running", count(q.running)], ["Idle workers", count(q.idle_workers)],
    ["Retrying", count(q.delayed)], ["Dead letters", failures(q.dead_letters)], ["Lost jobs", failures(q.lost_jobs)]]));
  put(el("div", { id: "graphs", class: "figures" },
    graph("Waiting jobs", withGaps(q.history.map(s => [s.at, s.waiting]), slowestSampling), count),
    graph("Deliveries per second", withGaps(q.history.slice(1).map(s => [s.at, s.rate]), slowestSampling), perSecond, periodOf(q.history.map(s => [s.at, s.waiting])))));
  drawLetters(q);
}

/** @param {Page} q */
function drawLetters(q) {
  /** @type {Column<Letter>[]} */
  const columns = [
    { title: "Job", class: "narrow", cell: l => String(l.job) },
    { title: "Reason and payload", class: "rest", cell: l => [el("b", { class: "reason" }, foreign(l.reason)), payloadOf(q, l)] },
    { title: "Topic", class: "wide", cell: l => el("code", {}, foreign(l.topic)) },
    { title: "Sender", class: "wide", cell: l => l.handle ?? l.nkey.slice(0, 8) },
    { title: "Attempts", class: "n wide", cell: l => count(l.deliveries) },
    { title: "Age", class: "n wide", cell: l => age(l.time) },
  ];
  if (q.owner) {
    columns.push({ title: "", class: "acts", cell: l => [button("retry-" + l.job, "Retry", () => retry(q, { jobs: [l.job] }), "small"),
      dangerButton("discard-" + l.job, "Discard", () => discard(q, "job " + l.job, { jobs: [l.job] }))] });
  }
  const address = `#/queues/${q.room}/${q.name}`;
  const isPaged = cursor !== "" || q.next > 0;
  put(el("section", { id: "letters", class: "part", "aria-label": "Dead letters" },
    el("header", {}, el("h2", {}, "Dead letters"), q.owner && q.dead_letters > 1 && el("div", { class: "row" },
      button("retry-all", "Retry all", () => withAllLetters(q, confirmRetry)), button("discard-all", "Discard all", () => withAllLetters(q, discard), "bad"))),
    q.owner && q.letters.length > 0 && el("p", { class: "soft" }, "Retry gives the job to the workers again immediately, even if an earlier attempt has done part of it."),
    q.letters.length ? table(columns, q.letters) : el("div", { class: "nothing" }, q.dead_letters ? "None is left on this page." : "There are no failed jobs to retry or discard."),
    isPaged && el("div", { class: "pager" }, soft(`${count(q.letters.length)} of ${count(q.dead_letters)}, the oldest first`),
      cursor !== "" && el("a", { id: "first-letters", class: "btn", href: address }, "First"),
      q.next > 0 && el("a", { id: "next-letters", class: "btn", href: `${address}/${q.next}` }, "Next")),
    q.needs_worker && cmd(`unibusctl queue work ${q.room} ${q.name} --exec COMMAND`)));
}

/** @param {Page} q @param {Letter} letter */
function payloadOf(q, letter) {
  if (letter.omitted === "payload") return soft("The payload was too large to keep.");
  const message = payloads.get(letter.seq);
  if (message) return payload(`payload-${q.room}-${letter.seq}`, message, downloadOf(q.room, message));
  return soft(message === null ? "The room no longer has the payload." : "Loading the payload…");
}

/** Reads each payload once: the figures change every few seconds, and payloads may be large. @param {Page} q */
async function readPayloads(q) {
  const into = payloads;
  const missing = q.letters.map(l => l.seq).filter(seq => !into.has(seq));
  if (!missing.length || isReading) return;
  isReading = true;
  try {
    /** @type {Message[]} */
    const found = await act("payloads", { room: q.room, queue: q.name, jobs: missing });
    for (const seq of missing) into.set(seq, found.find(m => m.seq === seq) ?? null);
  } catch (fault) {
    return report(q, el("div", { id: "unread-payloads" }, trouble(fault))); // the next update tries again
  } finally {
    isReading = false;
  }
  document.getElementById("unread-payloads")?.parentElement?.remove();
  if (!page) return;
  drawLetters(page);
  readPayloads(page);
}

/** Shows the outcome of an action, unless the page shows another queue by now. @param {Queue} q @param {unknown[]} what */
function report(q, ...what) {
  const outcome = document.getElementById("outcome");
  if (outcome?.dataset.queue === `${q.room}/${q.name}`) outcome.replaceChildren(el("div", {}, what));
}

/** @param {Queue} q @param {string} change @param {Selection} [which] */
const repair = (q, change, which = {}) => act("repair", { room: q.room, queue: q.name, change, ...which });

/** @param {Queue} q @param {"pause" | "resume"} change */
function setPaused(q, change) {
  const outcome = change === "pause" ? "Paused. Running jobs continue, and new ones are stored." : "Resumed.";
  repair(q, change).then(() => report(q, outcome), fault => report(q, trouble(fault)));
}

/** Says what has happened to the selected jobs. @param {string} verb @param {Selection} which @param {Result} result */
function describeResult(verb, which, { done, unconfirmed, refused }) {
  const skipped = [...refused, ...unconfirmed];
  const missing = (which.jobs ?? []).filter(job => !done.includes(job) && !skipped.some(s => s.job === job));
  return [
    el("p", {}, `${verb} ${plural(done.length, "dead letter")}.`),
    skipped.slice(0, maxNamedJobs).map(s => el("p", {}, `Job ${s.job} stays: `, foreign(s.why))),
    skipped.length > maxNamedJobs && el("p", {}, `${plural(skipped.length, "job")} stay in all.`),
    missing.slice(0, maxNamedJobs).map(job => el("p", {}, `Job ${job} had already been retried or discarded.`)),
  ];
}

/** @param {Queue} q @param {Selection} which */
async function retry(q, which) {
  report(q, "Retrying…");
  try {
    /** @type {Result} */
    const result = await repair(q, "retry", which);
    const jobs = result.unconfirmed.map(j => j.job);
    report(q, describeResult("Retried", which, result), jobs.length > 0 &&
      button("retry-anyway", `Retry ${plural(jobs.length, "unconfirmed job")} anyway`, () => retry(q, { jobs, confirm: true, through: result.through })));
  } catch (fault) {
    report(q, trouble(fault));
  }
}

/**
 * Counts the dead letters, and asks about exactly those. Jobs that fail while the dialog is open are left alone.
 * @param {Queue} q
 * @param {(q: Queue, what: string, which: Selection) => void} confirm
 */
function withAllLetters(q, confirm) {
  const address = location.hash;
  act("dead-letters", { room: q.room, queue: q.name }).then(({ count: total, through }) => {
    if (!total) report(q, "No dead letters are left.");
    else if (location.hash === address && !document.querySelector("dialog[open]")) confirm(q, plural(total, "dead letter"), { all: true, through });
  }, fault => report(q, trouble(fault)));
}

/** @param {Queue} q @param {string} what @param {Selection} which */
function confirmRetry(q, what, which) {
  ask({ title: `Retry ${what}?`, text: "The workers of this queue get each job again.", yes: "Retry all", act: async () => { retry(q, which); } });
}

/** @param {Queue} q @param {string} what @param {Selection} which */
function discard(q, what, which) {
  ask({
    title: `Discard ${what} permanently?`, text: "A discarded job cannot be retried.", yes: "Discard", keep: "Keep", bad: true,
    act: async () => report(q, describeResult("Discarded", which, await repair(q, "discard", which))),
  });
}

/** @param {Queue} q */
function purge(q) {
  ask({
    title: `Drop ${plural(unfinished(page ?? q), "unfinished job")} permanently?`, yes: "Purge", keep: "Keep", bad: true,
    text: "Jobs that arrive before you confirm are dropped too. Other queues are not affected, and dead letters are kept. " +
      "Running jobs continue, but are not retried.",
    act: async () => report(q, `Purged ${plural(await repair(q, "purge"), "job")}.`),
  });
}
