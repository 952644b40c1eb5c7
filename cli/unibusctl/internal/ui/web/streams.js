// The streams and buckets of application accounts as tables, each against its own limits.
import { lasts } from "./dom.js";
import { withGaps } from "./gaps.js";
import { ago, count, el, foreign, gauge, plural, rowLink, sizeOf, soft, table } from "./parts.js";

/** @import {Column, Point} from "./parts.js" */
/**
 * @typedef {{max_rest_seconds?: number, losses_intended?: boolean, invalid_metadata?: string}} Intent
 * @typedef {{name: string, mirror: boolean, external: boolean, condition: string, lag: number, silent_since?: string, error_code?: number,
 *   site?: string, site_away?: boolean}} Origin
 * @typedef {{name: string, last_seen_at: string, backlog: number}} Vanished
 * @typedef {Intent & {app_account: string, name: string, kind: string, condition: string, memory: boolean, retention: string, discard: string,
 *   max_bytes: number, max_messages: number, max_age_seconds: number, reserved: number, messages: number, bytes: number,
 *   percent_full: number, subjects: number, first_seq: number, last_seq: number, last_at?: string, replicas: number,
 *   current_replicas: number, nodes: string[] | null, leader: string, write_error?: string, consumers: number, losing_consumers: number,
 *   stalled_consumers: number, behind_consumers: number, repeating_consumers?: number,
 *   max_pending: number, measured_at: string, history?: Sample[], faults?: string[],
 *   origins?: Origin[], vanished?: Vanished[], unmatched?: number, lost?: number}} Stream
 * @typedef {{measured_at?: string, revision?: string, missing: string[] | null, incomplete: string[] | null}} Coverage
 * @typedef {Coverage & {streams: Stream[], total: number, history?: Sample[]}} StreamList
 * @typedef {{at: string, bytes: number, last_seq: number, max_pending: number, incomplete?: boolean}} Sample
 */

/** How grave each condition of a stream or consumer is. @type {Record<string, string>} */
const severities = { unavailable: "bad", full: "bad", losing: "bad", stalled: "bad", ahead: "bad", unmatched: "bad", silent: "bad", diverged: "bad", restoring: "bad", paused: "", idle: "" };

/** @param {string} condition */
export const conditionPlate = condition => condition !== "ok" && condition !== "idle" &&
  el("span", { class: "plate " + (severities[condition] ?? "warn") }, condition.replaceAll("_", " "));

/** @param {string} account @param {string} stream */
export const streamPage = (account, stream) => `accounts/${account}/${encodeURIComponent(stream)}`;

/** @param {string} account @param {string} stream @param {string} consumer */
export const consumerPage = (account, stream, consumer) => `${streamPage(account, stream)}/consumers/${encodeURIComponent(consumer)}`;

/** @param {string} name */
export const isBucket = name => name.startsWith("KV_");

/** @param {{name: string, memory: boolean, retention?: string, origins?: Origin[]}} stream */
export function kindOf({ name, memory, retention = "", origins = [] }) {
  const plain = { workqueue: "work queue", interest: "interest stream" }[retention] ?? "stream";
  const kind = isBucket(name) ? "key-value bucket" : name.startsWith("OBJ_") ? "object store" : plain;
  return kind + (origins.at(0)?.mirror ? ", mirror" : "") + (memory ? ", in memory" : "");
}

/** Returns the warning about a stream's replicas, if there is one. @param {Stream} stream */
function replicaPlate({ nodes, leader, replicas: wanted, current_replicas: current }) {
  if (wanted === 1) return el("span", { class: "plate warn" }, "only " + (nodes?.join(" ") || "one"));
  if (!leader) return el("span", { class: "plate bad" }, "no leader");
  return current < wanted && el("span", { class: "plate warn" }, `${current} of ${wanted} up to date`);
}

/** @param {Stream} stream */
export function replicas(stream) {
  const names = stream.replicas === 1 ? [] : stream.nodes ?? [];
  return [names.map(node => [node === stream.leader ? el("b", {}, node, el("span", { class: "sr" }, " (leader)")) : node, " "]), replicaPlate(stream)];
}

/** Returns all faults of a stream, or its condition if it has none. @param {Stream} stream */
const conditionsOf = stream => stream.faults ?? [stream.condition];

/**
 * Returns a figure of a stream with its limit and a bar, if it has a limit.
 * @param {Stream} stream
 * @param {"bytes" | "messages"} figure
 */
export function againstLimit(stream, figure) {
  const format = figure === "bytes" ? sizeOf : count;
  const limit = stream[`max_${figure}`];
  return [format(stream[figure]), limit > 0 && [" ", soft("of " + format(limit)), gauge(stream[figure], limit, { isCalm: !conditionsOf(stream).some(c => c === "full" || c === "nearly_full") })]];
}

/** Says when a stream removes or refuses messages. @param {Stream} stream */
export function retentionOf(stream) {
  const kept = { workqueue: "A message is removed when it is acknowledged.", interest: "A message is removed when all consumers have acknowledged it." }[stream.retention];
  const atLimit = stream.discard === "new" ? "At its limit it refuses new messages." : "At its limit it discards the oldest messages.";
  const hasLimit = stream.max_bytes > 0 || stream.max_messages > 0;
  return [kept, hasLimit ? atLimit : "Only the account limits its size.", stream.max_age_seconds > 0 && `Messages expire after ${lasts(1000 * stream.max_age_seconds)}.`]
    .filter(Boolean).join(" ");
}

/** Returns the labels of a stream's own condition, and of its worst consumers. @param {Stream} stream */
function plates(stream) {
  /** @type {[number, string, string][]} */
  const troubled = [[stream.losing_consumers, "losing", "bad"], [stream.stalled_consumers, "stalled", "bad"], [stream.behind_consumers, "behind", "warn"],
    [stream.repeating_consumers ?? 0, "repeating", "warn"]];
  const worst = troubled.find(([n]) => n > 0);
  return [conditionsOf(stream).map(c => [conditionPlate(c), " "]), worst && el("span", { class: "plate " + worst[2] }, `${count(worst[0])} ${worst[1]}`),
    el("span", { class: "instead-of-wide" }, " ", replicaPlate(stream))];
}

/** @param {boolean} withAccount @returns {Column<Stream>[]} */
export const streamColumns = withAccount => [
  { title: "Name", class: "name", sort: s => s.name, cell: s => [rowLink(streamPage(s.app_account, s.name), [withAccount && soft(s.app_account + "/"), foreign(s.name)]), " ", plates(s)] },
  { title: "Kind", class: "wide", sort: kindOf, cell: kindOf },
  { title: "Replicas", class: "wide", sort: s => s.replicas, cell: replicas },
  { title: "Size", class: "limited", sort: s => s.bytes, cell: s => againstLimit(s, "bytes") },
  { title: "Messages", class: "limited wide", sort: s => s.messages, cell: s => againstLimit(s, "messages") },
  { title: "Reserved", class: "n wide", sort: s => s.reserved, cell: s => s.reserved > 0 ? sizeOf(s.reserved) : soft("–") },
  { title: "Consumers", class: "n wide", sort: s => s.consumers, cell: s => count(s.consumers) },
  { title: "Pending", class: "n", sort: s => s.consumers ? s.max_pending : null, cell: s => s.consumers ? count(s.max_pending) : soft("–") },
];

/** @param {{measured_at?: string}} coverage */
export const measured = coverage => el("span", { class: "soft" }, coverage.measured_at ? ["measured ", ago(coverage.measured_at)] : "not measured yet");

/** Says what the figures lack. @param {Coverage} coverage */
export function gaps({ missing, incomplete }) {
  const sentences = [
    missing?.length && `Current statistics are unavailable from ${missing.join(" and ")}.`,
    incomplete?.length && `The nodes monitor only part of ${incomplete.join(" and ")}: it has too many streams or consumers.`,
  ].filter(Boolean);
  return sentences.length > 0 && el("p", { class: "soft", role: "status" }, sentences.join(" "));
}

/** How often the nodes add a sample to a history, in milliseconds. */
export const sampleInterval = 60e3;

/** @param {Sample[]} history @param {"bytes" | "last_seq" | "max_pending"} figure @returns {Point[]} */
export const pointsOf = (history, figure) => withGaps(history.map(sample => [Date.parse(sample.at), sample[figure]]), sampleInterval);

/** Returns the largest backlog over time. If consumers were missing from a sample, its 0 means "unknown". @param {Sample[]} history */
export const largestBacklogOf = history => pointsOf(history.map(s => s.incomplete && !s.max_pending ? { ...s, max_pending: NaN } : s), "max_pending");

/** Returns the nodes' sample of each minute, and the present figures. @param {Stream} stream @returns {Sample[]} */
export const historyOf = stream => [...(stream.history ?? []).filter(s => Date.parse(s.at) < Date.parse(stream.measured_at) - 5000), { ...stream, at: stream.measured_at }];

/** Returns a part of the overview. @param {StreamList} list */
export const worstStreams = list => el("section", { id: "worst-streams", class: "part wide-part console" },
  el("h2", {}, "Streams of accounts ", el("small", {}, "the worst first")), table(streamColumns(true), list.streams),
  list.total > list.streams.length && el("p", {}, el("a", { href: "#/accounts" }, plural(list.total - list.streams.length, "more stream"))));
