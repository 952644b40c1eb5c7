// One application account, in tabs: what is wrong in it, its usage, streams and consumers, who has access, who is connected, and who
// fails to.
import { put, trouble } from "./dom.js";
import {
  count, el, foreign, forgetPlaces, gauge, graph, headline, hiddenSection, isFocusInTabs, layOut, perSecond, plural, ratesOf, rowLink, showList, showTabs,
  silentNodes, sizeOf, soft, tiles, unavailable, valueOf,
} from "./parts.js";
import { showGrants } from "./access.js";
import { showAudit } from "./account_audit.js";
import { itemList } from "./attention.js";
import { showConnections } from "./connections.js";
import * as consumers from "./consumers.js";
import * as incidents from "./incidents.js";
import * as review from "./review.js";
import { showShares } from "./shares.js";
import { showSites } from "./sites.js";
import { mayView, owns } from "./standing.js";
import { gaps, kindOf, largestBacklogOf, measured, pointsOf, streamColumns, streamPage } from "./streams.js";
import { showTokens } from "./tokens.js";
import { showWorkloads } from "./workloads.js";

/** @import {Finding, Top, Update} from "./parts.js" */
/** @import {Access, Source} from "./access.js" */
/** @import {Audit} from "./account_audit.js" */
/** @import {Item} from "./attention.js" */
/** @import {Connections} from "./connections.js" */
/** @import {Events} from "./incidents.js" */
/** @import {Share} from "./shares.js" */
/** @import {Site} from "./sites.js" */
/** @import {StreamList} from "./streams.js" */
/** @import {Token, Use} from "./tokens.js" */
/** @import {Workload} from "./workloads.js" */
/**
 * @typedef {{disk: number, memory: number, streams: number, consumers: number, connections: number}} Limits
 * @typedef {{reserved: number, unreserved: number}} Reservation
 * @typedef {{name: string, declared: boolean, limits: Limits, usage: Limits, users: number, all_users?: boolean, finding: Finding, problems: number,
 *   reservations?: {disk: Reservation, memory: Reservation}}} Account
 * @typedef {{name: string, memory: boolean, messages?: number, bytes?: number}} ListedStream
 * @typedef {Account & {streams: ListedStream[] | null, shares?: Share[], missing: string[],
 *   access?: {grants: Access[], sources: Source[] | null, leaf_users: string[]},
 *   logins?: {grants: Access[], tokens: Token[], use: Use, workloads: Workload[] | null},
 *   connections?: Connections, events?: Events, audit?: Audit}} Page see accountPage in account_page.go
 * @typedef {{name: string, sections: string[], isOffered?: (top: Top, account: string) => boolean}} Tab
 * @typedef {{list: StreamList | null, attention: Item[], readable: string[], has_grant: boolean, sites?: Site[]}} Figures
 */

/**
 * The tabs, by the end of their address. That address is ACCOUNT//TAB, because ACCOUNT/NAME is a stream.
 * @type {Record<string, Tab>}
 */
const tabs = {
  "": { name: "Overview", sections: ["usage", "attention", "streams", "account-consumers", "graphs"] },
  access: { name: "Access", sections: ["grants", "shares"] },
  review: { name: "Access review", sections: review.sections, isOffered: top => top.inspects },
  tokens: { name: "Tokens", sections: ["tokens", "workloads"] },
  connections: { name: "Connections", sections: ["connections", "sites"], isOffered: mayView },
  problems: { name: "Problems", sections: incidents.sections, isOffered: mayView },
  audit: { name: "Audit log", sections: ["audit"], isOffered: (top, account) => owns(top, account) && !top.inspects }, // the others have a page for it
};
let shown = { account: "", tab: "" };
/** The two halves of the page, which arrive separately. @type {Page | undefined} */
let page;
/** @type {Update<Figures> | undefined} */
let figures;
/** What the user was allowed when the page was last drawn. */
let drawnFor = "";

/** @param {HTMLElement} main @param {string} name @param {string} tab @param {Top} top */
export function show(main, name, tab, top) {
  const hadFocus = isFocusInTabs();
  shown = { account: name, tab: Object.hasOwn(tabs, tab) ? tab : "" };
  page = undefined;
  figures = undefined;
  forgetPlaces(...tabs[shown.tab].sections);
  layOut(main, "tabs", "unavailable", ...tabs[shown.tab].sections);
  drawTabs(top, hadFocus);
  consumers.begin(name, "");
  if (shown.tab === "review") review.begin(name);
}

/** @param {Tab} tab @param {Top} top */
const isOffered = (tab, top) => tab.isOffered?.(top, shown.account) ?? true;

/** @param {Top} top @param {boolean} [hadFocus] */
function drawTabs(top, hadFocus) {
  const offered = Object.entries(tabs).filter(([, tab]) => isOffered(tab, top));
  showTabs("Views of the account", offered.map(([to, { name }]) => [`accounts/${shown.account}${to && "//" + to}`, name, to === shown.tab]), hadFocus);
}

/** Returns the use of one limit, in words and as a bar. @param {Account} account @param {keyof Limits} resource */
export function usage(account, resource) {
  if (!account.declared) return soft("–");
  const isSize = resource === "disk" || resource === "memory";
  const format = isSize ? sizeOf : count;
  const used = account.usage[resource];
  const limit = account.limits[resource];
  const { reserved = 0, unreserved = 0 } = (isSize && account.reservations?.[resource]) || {};
  return [format(used), " ", soft("of " + format(limit)), reserved > 0 && [" ", el("span", { class: "reserves" }, `${sizeOf(reserved)} reserved`)],
    gauge(used, limit, { reserved: reserved && reserved + unreserved })];
}

/** Returns the open tab's sections, except those of the review, whose form is drawn only once. */
const replaceableSections = () => shown.tab === "review" ? [] : tabs[shown.tab].sections;

/** @param {Update<Page>} update @param {Top} top */
export function heard({ data, fault }, top) {
  const isFirst = !page;
  page = data;
  if (!page) consumers.cancel();
  if (!page) return unavailable("This account is not available.", fault, "unavailable", ...replaceableSections());
  drawTabs(top);
  put(tiles("usage", [["Disk, all replicas", usage(page, "disk")], ["Memory, all replicas", usage(page, "memory")], ["Streams", usage(page, "streams")],
    ["Consumers of one stream", usage(page, "consumers")], ["Connections", usage(page, "connections")]]));
  drawFigures(page);
  if (isFirst && figures) heardFigures(figures);
  drawLists(page, top);
}

/** Draws the page again if the user has gained or lost a permission. @param {Top} top */
export function heardTop(top) {
  if (standingOf(top) === drawnFor) return;
  drawTabs(top);
  if (page) drawLists(page, top);
}

/** @param {Top} top */
const standingOf = top => [top.admin, top.inspects, mayView(top, shown.account), owns(top, shown.account)].join();

/** Draws the lists of the open tab, which are the only ones that have arrived. @param {Page} account @param {Top} top */
function drawLists({ name, shares = [], access, logins, connections, events, audit }, top) {
  drawnFor = standingOf(top);
  if (!isOffered(tabs[shown.tab], top)) {
    for (const id of replaceableSections()) put(hiddenSection(id));
    return put(el("p", { id: "unavailable", class: "nothing" }, "You don't have permission to see this tab."));
  }

  put(hiddenSection("unavailable"));
  showShares(shares, name, top);
  if (access) showGrants(access, name, top);
  if (logins) {
    showTokens(logins, name, top);
    showWorkloads(logins, name, top);
  }
  if (connections) showConnections(connections, top, { ofAccount: true });
  if (events) incidents.showIncidents(events, top);
  if (audit) showAudit(audit, name);
}

/** @param {Update<Figures>} update */
export function heardFigures(update) {
  /** @param {Figures | undefined} data @returns {undefined} */
  const drawNewest = (data = update.data) => {
    figures = { ...update, data };
    if (page) drawFigures(page);
  };
  const list = update.data?.list;
  if (page && list?.total && !shown.tab) return consumers.refresh(list.revision, drawNewest);
  consumers.cancel();
  drawNewest();
  put(hiddenSection("account-consumers"));
}

/** @param {Page} account @param {number} problems */
function stateOf(account, problems) {
  if (problems > 1) return `has ${count(problems)} things that need attention`;
  if (account.finding.text) return account.finding.text;
  return problems ? "has 1 thing that needs attention" : `has ${plural(account.usage.streams, "stream")} and ${plural(account.usage.connections, "connection")}`;
}

/** @param {Page} account */
function drawFigures(account) {
  const { list, attention = [], sites = [] } = figures?.data ?? {};
  const history = list?.history ?? [];
  headline([`${account.name} ${stateOf(account, attention.length)}.`, !figures && [" ", el("span", { class: "also checking" }, "Checking the rest…")]],
    list && measured(list));
  put(attention.length ? el("section", { id: "attention", class: "attention", "aria-label": "Needs attention" }, itemList(attention)) : hiddenSection("attention"));
  put(list?.total ? el("div", { id: "graphs", class: "figures" },
    graph("New messages per second", ratesOf(pointsOf(history, "last_seq")), perSecond),
    graph("Largest consumer backlog", largestBacklogOf(history), count)) : hiddenSection("graphs"));
  showSites(sites);
  if (list) showStreams(account, list);
  else if (figures) showStreamNames(account, figures);
}

/** @param {Page} account @param {StreamList} list */
function showStreams(account, list) {
  showList({
    id: "streams", title: "Streams and buckets", rows: list.streams, columns: streamColumns(false), words: s => `${s.name} ${kindOf(s)} ${s.condition}`,
    beside: list.total > 0 && el("span", { class: "soft wide" }, "the leader is in bold"),
    below: [gaps(list), list.total > list.streams.length && el("p", { class: "soft" }, `These are the worst ${count(list.streams.length)} of ${count(list.total)}.`)],
    empty: account.usage.streams ? "Statistics have not been collected yet." : "No application has created a stream in this account yet.",
  });
}

/** Lists what is known without the figures: for a limited grant, and if the node doesn't know the account yet. @param {Page} account @param {Update<Figures>} update */
function showStreamNames(account, { data, fault }) {
  /** @type {ListedStream[]} */
  const rows = account.streams?.length ? account.streams : (data?.readable ?? []).map(name => ({ name, memory: false }));
  /** @param {string} name */
  const messagesOf = name => streamPage(account.name, name) + "/messages";
  /** @param {SubmitEvent & {target: HTMLFormElement}} e */
  const onsubmit = e => {
    e.preventDefault();
    location.hash = "#/" + messagesOf(valueOf(e.target, "stream"));
  };
  showList({
    id: "streams", title: "Streams and buckets", rows, words: s => s.name,
    empty: account.usage.streams ? "Only users with full or read-only access see their names." : "No application has created a stream in this account yet.",
    columns: [
      { title: "Name", class: "name", sort: s => s.name, cell: s => rowLink(messagesOf(s.name), foreign(s.name)) },
      { title: "Kind", sort: kindOf, cell: kindOf },
      { title: "Messages", class: "n", sort: s => s.messages, cell: s => s.messages === undefined ? soft("–") : count(s.messages) },
      { title: "Size", class: "n wide", sort: s => s.bytes, cell: s => s.bytes === undefined ? soft("–") : sizeOf(s.bytes) },
    ],
    below: [fault && trouble(fault), silentNodes(account.missing, "its replicas and connections are not counted"),
      data?.has_grant && !account.streams?.length && account.usage.streams > 0 && el("form", { class: "row", onsubmit },
        el("input", { id: "open-stream", name: "stream", required: true, placeholder: "Name of a stream", "aria-label": "Name of a stream", autocomplete: "off" }),
        el("button", { class: "btn" }, "Open"))],
  });
}
