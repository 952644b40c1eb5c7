// The consumers of an account or of one stream. There may be many thousands, so the page holds only those that it shows.
import { put, trouble } from "./dom.js";
import { act } from "./call.js";
import { ago, count, el, failures, foreign, graph, pager, periodOf, perSecond, ratesOf, rowLink, smallGraph, soft, table } from "./parts.js";
import { intentOf } from "./faults.js";
import { withGaps } from "./gaps.js";
import { conditionPlate, consumerPage, historyOf, pointsOf, sampleInterval } from "./streams.js";
import { offerUnacked } from "./unacked.js";

/** @import {Column, Point} from "./parts.js" */
/** @import {Order, Sorting} from "./sorting.js" */
/** @import {Intent, Stream} from "./streams.js" */
/**
 * @typedef {Intent & {app_account: string, stream: string, name: string, condition: string, durable: boolean, push: boolean, connected: boolean,
 *   pending: number, unacked: number, max_unacked: number, redelivered: number, deliveries: number, lost: number,
 *   last_delivery_at?: string, measured_at: string, backlog?: number[], delivery_history?: number[], given_up?: number, paused?: boolean}} Consumer
 * @typedef {{account: string, stream: string, text: string, offset: number, chosen: string, revision?: string, order?: Order}} Query
 *   chosen is the name of the consumer whose details are shown; empty: the first one
 * @typedef {{consumers: Consumer[], chosen?: Consumer, offset: number, total: number}} Page
 */

const id = "account-consumers";
const pageSize = 25;
const typingPause = 300;
/** The columns that unibusctl can sort by: see sortConsumers in figure_pages.go. */
const sortable = ["Name", "Pending", "Unacked", "Redelivered", "Lost", "Last delivery"];

/** What is listed. Each change makes a new object, so a late response can tell that it is outdated. @type {Query} */
let query = { account: "", stream: "", text: "", offset: 0, chosen: "" };
/** @type {Page | undefined} */
let page;
let typing = 0;
/**
 * Draws the rest of the page, from newer figures if the consumers have come with some. On a stream's page it returns that stream.
 * @typedef {(newer: undefined) => Stream | null | undefined} DrawBeside
 */
/** @type {DrawBeside | undefined} */
let drawBeside;
/** @type {Stream | null | undefined} */
let shownStream;

/** @param {string} account @param {string} stream empty: all @param {string} [chosen] the name of a consumer */
export function begin(account, stream, chosen = "") {
  query = { account, stream, text: "", offset: 0, chosen };
  page = undefined;
  shownStream = undefined;
}

/**
 * Loads the consumers, and draws them together with the figures beside them, so that the page never has two numbers for one backlog.
 * @param {string | undefined} revision of those figures
 * @param {DrawBeside} drawFigures
 */
export function refresh(revision, drawFigures) {
  drawBeside = drawFigures;
  if (!page) drawFigures(undefined);
  load({ revision });
}

/** Drops the response that is under way. */
export function cancel() {
  query = { ...query };
}

/** @param {Partial<Query>} change */
async function load(change) {
  const mine = query = { ...query, ...change };
  const found = await act("consumers", mine).catch(fault => ({ fault }));
  if (mine !== query || !document.getElementById(id)) return;
  shownStream = drawBeside?.(found.beside);
  if (found.fault) return put(section(trouble(found.fault)));
  page = found;
  draw();
}

const period = () => periodOf(shownStream ? pointsOf(historyOf(shownStream), "bytes") : []);

/**
 * Returns a consumer's samples up to the present value. The nodes take them together with those of its stream.
 * @param {number} present NaN if it is unknown
 * @param {number[]} [samples]
 * @returns {Point[]}
 */
function timed(present, samples = []) {
  if (!shownStream) return [];
  const skipped = (shownStream.history?.length ?? 0) - samples.length;
  const times = historyOf(shownStream).map(sample => Date.parse(sample.at));
  /** @type {Point[]} */
  const points = times.map((at, i) => [at, i === times.length - 1 ? present : samples[i - skipped]]);
  return withGaps(points.filter(([, value]) => value !== undefined), sampleInterval);
}

/** An unavailable consumer still has its last known figures. @param {Consumer} c @param {number} figure */
const ifCurrent = (c, figure) => c.condition === "unavailable" ? NaN : figure;

/** @param {Consumer} c */
const backlogOf = c => timed(ifCurrent(c, c.pending + c.unacked), c.backlog);

/** @param {unknown[]} content */
function section(...content) {
  /** @param {{target: HTMLInputElement}} e */
  const oninput = e => {
    clearTimeout(typing);
    typing = window.setTimeout(() => e.target.isConnected && load({ text: e.target.value.trim(), offset: 0, chosen: "" }), typingPause);
  };
  const isSearchable = (page?.total ?? 0) > 10 || query.text !== "";
  return el("section", { id, class: "part", "aria-label": "Consumers" },
    el("header", {}, el("h2", {}, "Consumers"), isSearchable &&
      el("input", { id: id + "-search", type: "search", placeholder: "Search consumers", "aria-label": "Search consumers", autocomplete: "off", value: query.text, oninput })),
    content);
}

/** @param {Consumer} c @param {boolean} isChosen */
function nameOf(c, isChosen) {
  if (!query.stream) return rowLink(consumerPage(c.app_account, c.stream, c.name), [el("span", { class: "soft" }, foreign(c.stream), "/"), foreign(c.name)]);
  const onclick = () => {
    load({ chosen: c.name });
    draw();
  };
  return el("button", { id: "consumer-" + c.name, class: "choose", "aria-pressed": String(isChosen), data: { row: "" }, onclick }, foreign(c.name));
}

/** @param {Consumer} c */
const kindOf = c => [(c.durable ? "" : "ephemeral ") + (c.push ? "push" : "pull"), !c.connected && soft(c.push ? ", no subscriber" : ", no request open"),
  intentOf(c) !== "" && soft(", " + intentOf(c))];

/** @param {Consumer} c */
const lost = c => [c.losses_intended ? count(c.lost) : failures(c.lost), c.given_up !== undefined && soft(` (${count(c.given_up)} given up)`)];

/** @param {Consumer} c */
const unacked = c => [count(c.unacked), c.max_unacked > 0 && c.unacked >= c.max_unacked && soft(" (its limit)")];

function draw() {
  if (!page) return;
  const { consumers } = page;
  const drawn = query.chosen ? [...consumers, page.chosen].find(c => c?.name === query.chosen) : consumers.at(0);
  /** @type {Column<Consumer>[]} */
  const columns = [
    { title: "Name", class: "name", cell: c => [nameOf(c, c === drawn), " ", conditionPlate(c.condition), c.paused && c.condition !== "paused" && [" ", conditionPlate("paused")]] },
    { title: "Kind", class: "wide", cell: kindOf },
    { title: "Pending", class: "n", cell: c => count(c.pending) },
    { title: "Unacked", class: "n", cell: unacked },
    { title: "Redelivered", class: "n wide", cell: c => count(c.redelivered) },
    { title: "Lost", class: "n wide", cell: lost },
    { title: "Last delivery", class: "n wide", cell: c => ago(c.last_delivery_at, "–") },
  ];
  if (query.stream) columns.push({ title: "Backlog", class: "wide", cell: c => smallGraph("Backlog", backlogOf(c), period()) });
  /** @type {Sorting} */
  const sorting = { id, columns: sortable, order: query.order, onsort: order => load({ order, offset: 0 }) };
  put(section(
    consumers.length ? table(columns, consumers, sorting) : el("div", { class: "nothing" }, query.text ? "Nothing matches." : "No application has created a consumer."),
    pager(id, page, pageSize, offset => load({ offset })),
    !drawn && query.chosen !== "" && el("p", { role: "status" }, "Consumer ", foreign(query.chosen), " was not found. It was deleted, or is too new to have statistics.")));
  offerUnacked(drawn);
  put(el("div", { id: "consumer-graphs", class: "figures", hidden: !drawn }, drawn && graphsOf(drawn)));
}

/** @param {Consumer} c */
function graphsOf(c) {
  if (!c.durable) return el("p", { class: "soft" }, "The nodes keep no history of an ephemeral consumer.");
  return [
    graph(["Backlog of ", foreign(c.name), c.unacked > 0 && ", pending and unacked"], backlogOf(c), count, period()),
    graph(["Deliveries per second of ", foreign(c.name)], ratesOf(timed(ifCurrent(c, c.deliveries), c.delivery_history)), perSecond, period()),
  ];
}
