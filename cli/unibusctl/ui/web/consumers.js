// The consumers of an account or of one stream. There may be many thousands, so the page holds only those that it shows.
import { put, trouble } from "./dom.js";
import { act } from "./call.js";
import { ago, count, el, failures, foreign, graph, pager, perSecond, ratesOf, rowLink, smallGraph, soft, table } from "./parts.js";
import { conditionPlate, streamPage } from "./streams.js";

/** @import {Column, Point} from "./parts.js" */
/**
 * @typedef {{app_account: string, stream: string, name: string, condition: string, durable: boolean, push: boolean, connected: boolean,
 *   pending: number, unacked: number, max_unacked: number, redelivered: number, deliveries: number, lost: number,
 *   last_delivery_at?: string, measured_at: string, backlog?: number[]}} Consumer
 * @typedef {{account: string, stream: string, text: string, offset: number}} Query
 * @typedef {{consumers: Consumer[], offset: number, total: number}} Page
 */

const id = "account-consumers";
const pageSize = 25;
const minute = 60e3;
const typingPause = 300;
const maxPoints = 90;

/** What is listed. Each change makes a new object, so a late response can tell that it is outdated. @type {Query} */
let query = { account: "", stream: "", text: "", offset: 0 };
/** @type {Page | undefined} */
let page;
let typing = 0;
/** The name of the consumer whose graphs are shown; empty: the worst one. */
let chosen = "";
/** The counter of deliveries over time, for the consumers that are listed. @type {Map<string, Point[]>} */
let deliveries = new Map();

/** @param {string} account @param {string} stream empty: all */
export function begin(account, stream) {
  query = { account, stream, text: "", offset: 0 };
  page = undefined;
  chosen = "";
  deliveries = new Map();
}

export const refresh = () => load({});

/** @param {Partial<Query>} change */
async function load(change) {
  const mine = query = { ...query, ...change };
  try {
    const found = await act("consumers", mine);
    if (mine !== query) return;
    page = found;
    remember(found.consumers);
    draw();
  } catch (fault) {
    if (mine === query) put(section(trouble(fault)));
  }
}

/** @param {Consumer[]} consumers */
function remember(consumers) {
  deliveries = new Map(consumers.map(c => {
    const before = deliveries.get(c.name) ?? [];
    const [lastAt, lastCount] = before.at(-1) ?? [0, 0];
    /** @type {Point} */
    const now = [Date.parse(c.measured_at), c.deliveries];
    if (c.deliveries < lastCount) return [c.name, [now]]; // it was created again
    return [c.name, now[0] > lastAt ? [...before, now].slice(-maxPoints) : before];
  }));
}

/** Returns the nodes' samples, one for each minute, up to the present value. @param {Consumer} c @returns {Point[]} */
function backlogOf(c) {
  const values = [...c.backlog ?? [], c.pending + c.unacked];
  // The newest sample is up to a minute old.
  return values.map((value, i) => [Date.parse(c.measured_at) - Math.max(0, values.length - 1.5 - i) * minute, value]);
}

/** @param {unknown[]} content */
function section(...content) {
  /** @param {{target: HTMLInputElement}} e */
  const oninput = e => {
    clearTimeout(typing);
    typing = window.setTimeout(() => e.target.isConnected && load({ text: e.target.value.trim(), offset: 0 }), typingPause);
  };
  const isSearchable = (page?.total ?? 0) > 10 || query.text !== "";
  return el("section", { id, class: "part", "aria-label": "Consumers" },
    el("header", {}, el("h2", {}, "Consumers"), isSearchable &&
      el("input", { id: id + "-search", type: "search", placeholder: "Search consumers", "aria-label": "Search consumers", autocomplete: "off", value: query.text, oninput })),
    content);
}

/** @param {Consumer} c @param {boolean} isChosen */
function nameOf(c, isChosen) {
  if (!query.stream) return rowLink(streamPage(c.app_account, c.stream), [el("span", { class: "soft" }, foreign(c.stream), "/"), foreign(c.name)]);
  const onclick = () => {
    chosen = c.name;
    draw();
  };
  return el("button", { id: "consumer-" + c.name, class: "choose", "aria-pressed": String(isChosen), data: { row: "" }, onclick }, foreign(c.name));
}

/** @param {Consumer} c */
const kindOf = c => [(c.durable ? "" : "ephemeral ") + (c.push ? "push" : "pull"), !c.connected && soft(c.push ? ", no subscriber" : ", no request open")];

/** @param {Consumer} c */
const unacked = c => [count(c.unacked), c.max_unacked > 0 && c.unacked >= c.max_unacked && soft(" (its limit)")];

function draw() {
  if (!page) return;
  const { consumers } = page;
  const drawn = consumers.find(c => c.name === chosen) ?? consumers.at(0);
  /** @type {Column<Consumer>[]} */
  const columns = [
    { title: "Name", class: "name", cell: c => [nameOf(c, c === drawn), " ", conditionPlate(c.condition)] },
    { title: "Kind", class: "wide", cell: kindOf },
    { title: "Pending", class: "n", cell: c => count(c.pending) },
    { title: "Unacked", class: "n", cell: unacked },
    { title: "Redelivered", class: "n wide", cell: c => count(c.redelivered) },
    { title: "Lost", class: "n wide", cell: c => failures(c.lost) },
    { title: "Last delivery", class: "n wide", cell: c => ago(c.last_delivery_at, "–") },
  ];
  if (query.stream) columns.push({ title: "Backlog", class: "wide", cell: c => smallGraph("Backlog", backlogOf(c)) });
  put(section(
    consumers.length ? table(columns, consumers) : el("div", { class: "nothing" }, query.text ? "Nothing matches." : "No program has created one."),
    pager(id, page, pageSize, offset => load({ offset }))));
  put(el("div", { id: "consumer-graphs", class: "figures", hidden: !drawn }, drawn && graphsOf(drawn)));
}

/** @param {Consumer} c */
function graphsOf(c) {
  const backlog = backlogOf(c);
  const title = ["Backlog of ", foreign(c.name)];
  const note = c.durable ? "The nodes note it once a minute." : "The nodes keep no history of an ephemeral consumer.";
  return [
    backlog.length > 1 ? graph(title, backlog, count) : el("section", { class: "part" }, el("h2", {}, el("span", {}, title)), el("p", { class: "soft measuring" }, note)),
    graph(["Deliveries per second of ", foreign(c.name)], ratesOf(deliveries.get(c.name) ?? []), perSecond),
  ];
}
