// The queues page: all queues and consumers that the user may see, the worst first.
import { cmd, past } from "./dom.js";
import { age, count, el, failures, foreign, headline, layOut, perSecond, plate, plural, rowLink, showList, smallGraph, soft, unavailable } from "./parts.js";
import * as queue from "./queue.js";
import { byAge } from "./sorting.js";

/** @import {Finding, Top, Update} from "./parts.js" */
/** @import {Queue} from "./queue.js" */
/**
 * @typedef {{room: string, name: string, kind: string, nkey: string, handle?: string, lag: number, unacked: number,
 *   last_at: string | null, silent?: boolean, finding: Finding}} Consumer
 * @typedef {{queues: Queue[], consumers: Consumer[], unread: number, failed: string[], oldest_read?: string}} Page
 */

const sections = ["queues", "consumers"];
/** @type {Queue[]} */
let known = [];

/** @param {Top} top */
export const forbidden = top => Boolean(top.home);

export const places = () => known.map(q => [`${q.room}/${q.name}`, "queue", `#/queues/${q.room}/${q.name}`]);

/** @param {HTMLElement} main @param {string} at ROOM/NAME of one queue, or nothing */
export function show(main, at) {
  if (at) queue.show(main, at);
  else layOut(main, ...sections);
}

/** @param {Update<never>} update @param {Top} top */
export function heard(update, top) {
  if (update.is === "queue") queue.heard(update);
  if (update.is !== "queues") return;
  if (update.data) draw(update.data, top.accounts);
  else unavailable("The queues are not available.", update.fault, ...sections);
}

/** @param {Page} page */
function summary({ queues, unread, failed }) {
  const troubled = queues.filter(q => q.finding.label).length;
  if (troubled) return `${count(troubled)} of ${plural(queues.length, "queue")} ${troubled === 1 ? "needs" : "need"} attention.`;
  if (failed.length) return `The queues of ${plural(failed.length, "room")} cannot be read.`;
  if (unread) return "Reading your rooms…";
  if (!queues.length) return "Your rooms have no queues.";
  return `${plural(queues.length, "queue")}, with ${plural(queues.reduce((sum, q) => sum + q.waiting, 0), "waiting job")}.`;
}

/** @param {Page} page @param {boolean} hasAccounts */
function draw(page, hasAccounts) {
  known = page.queues;
  headline(summary(page), page.unread > 0 && soft(`${plural(page.unread, "room")} still to read`),
    page.oldest_read && el("span", { class: "soft" }, "Your rooms are read in turn. The oldest figures are from ", past(page.oldest_read), " ago."));
  showList({
    id: "queues", title: "Queues of rooms", rows: page.queues, words: q => `${q.room}/${q.name} ${q.finding.label}`,
    empty: page.unread || page.failed.length ? "None in the rooms that have been read." : [el("p", {}, "A queue shares the jobs of a job room among workers. To create both:"),
      cmd("unibusctl room create ROOM --jobs"), cmd("unibusctl queue create ROOM NAME")],
    beside: hasAccounts && el("a", { href: "#/accounts" }, "Work queues of accounts"),
    below: page.failed.slice(0, 5).map(why => el("p", { class: "soft" }, "Not listed: ", foreign(why))),
    columns: [
      { title: "Queue", sort: q => `${q.room}/${q.name}`, cell: q => [rowLink(`queues/${q.room}/${q.name}`, [soft(q.room + "/"), q.name]), " ", plate(q.finding)] },
      { title: "Waiting", class: "n", sort: q => q.waiting, cell: q => count(q.waiting) },
      { title: "Oldest", class: "n", sort: q => byAge(q.oldest_at), cell: q => age(q.oldest_at) },
      { title: "Running", class: "n wide", sort: q => q.running, cell: q => count(q.running) },
      { title: "Idle workers", class: "n wide", sort: q => q.idle_workers, cell: q => count(q.idle_workers) },
      { title: "Deliveries/s", class: "n wide", sort: q => q.history.at(-1)?.rate, cell: q => q.history.length > 1 ? perSecond(q.history[q.history.length - 1].rate) : soft("–") },
      { title: "Retrying", class: "n wide", sort: q => q.delayed, cell: q => count(q.delayed) },
      { title: "Dead", class: "n", sort: q => q.dead_letters, cell: q => failures(q.dead_letters) },
      { title: "Backlog", class: "wide", cell: q => smallGraph("Waiting jobs", q.history.map(s => [s.at, s.waiting])) },
    ],
  });
  showList({
    id: "consumers", title: "Consumers", rows: page.consumers, words: c => `${c.room}/${c.name} ${c.handle ?? c.nkey}`,
    empty: page.unread || page.failed.length ? "None in the rooms that have been read." : "No program has a JetStream consumer of its own in the rooms that you own.",
    columns: [
      { title: "Consumer", sort: c => `${c.room}/${c.name}`, cell: c => [soft(c.room + "/"), foreign(c.name), " ", plate(c.finding)] },
      { title: "User", sort: c => c.handle, cell: c => c.handle ?? c.nkey.slice(0, 8) },
      { title: "Kind", class: "wide", sort: c => c.kind, cell: c => c.silent ? "no response" : c.kind },
      { title: "Lag", class: "n", sort: c => c.silent ? null : c.lag, cell: c => c.silent ? "?" : count(c.lag) },
      { title: "Unacknowledged", class: "n wide", sort: c => c.silent ? null : c.unacked, cell: c => c.silent ? "?" : count(c.unacked) },
      { title: "Idle for", class: "n wide", sort: c => byAge(c.last_at), cell: c => c.last_at ? past(c.last_at) : soft("–") },
    ],
  });
}
