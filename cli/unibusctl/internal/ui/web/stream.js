// One stream or bucket of an application account: its figures, its consumers with graphs, and the way to its messages.
import { put, trouble } from "./dom.js";
import { ago, count, el, foreign, graph, headline, hiddenSection, isFocusInTabs, layOut, perSecond, plural, ratesOf, showTabs, sizeOf, soft, tiles } from "./parts.js";
import * as consumers from "./consumers.js";
import { particularsOf } from "./faults.js";
import * as review from "./review.js";
import { owns } from "./standing.js";
import * as stored from "./stored.js";
import { againstLimit, gaps, historyOf, isBucket, kindOf, measured, pointsOf, replicas, retentionOf, streamPage } from "./streams.js";
import { setAccess } from "./unacked.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Coverage, Stream} from "./streams.js" */
/** @typedef {{stream: Stream | null, coverage: Coverage | null, has_grant: boolean}} Page */

const figureSections = ["account-consumers", "unacked", "consumer-graphs", "graphs"];
/** The view is "messages", "subjects", "review", or "" for the consumers. */
let shown = { account: "", name: "", view: "" };
let hasBegunReading = false;

/** @param {HTMLElement} main @param {string} account @param {string} name @param {string} view @param {string} consumer @param {Top} top */
export function show(main, account, name, view, consumer, top) {
  const hadFocus = isFocusInTabs();
  shown = { account, name, view: ["messages", "subjects", "review"].includes(view) ? view : "" };
  hasBegunReading = false;
  layOut(main, "usage", "policy", "tabs", ...view === "review" ? review.sections : shown.view ? ["stored"] : figureSections);
  drawTabs(top, hadFocus);
  consumers.begin(account, name, consumer);
  if (view === "review") review.begin(account, name);
}

/** The conditions of a stream that come before those of its consumers. @type {Record<string, string>} */
const graveStates = {
  unavailable: "is unavailable", full: "is full, and refuses messages", losing: "loses jobs that no consumer matches", restoring: "is not fully restored",
  diverged: "differs from its origin", silent: "hears nothing from its origin", unmatched: "has jobs that no consumer matches",
  overloaded: "has received messages faster than it can store them",
};

/** @param {Stream} s */
function stateOf(s) {
  /** @param {number} n @param {string} what */
  const some = (n, what) => `has ${plural(n, "consumer")} that ${n === 1 ? "is" : "are"} ${what}`;
  if (s.condition in graveStates) return graveStates[s.condition];
  if (s.losing_consumers) return some(s.losing_consumers, "losing messages");
  if (s.stalled_consumers) return "has " + plural(s.stalled_consumers, "stalled consumer");
  if (s.condition === "nearly_full") return `is ${s.percent_full} % full`;
  if (s.condition === "consumer_vanished") return "has lost a consumer that had a backlog";
  if (s.condition === "behind") return "is falling behind its origin";
  if (s.behind_consumers) return some(s.behind_consumers, "falling behind");
  if (s.repeating_consumers) return some(s.repeating_consumers, "repeating work");
  return isBucket(s.name) ? `has ${plural(s.messages, "revision")} of ${plural(s.subjects, "key")}` : `has ${plural(s.messages, "message")} and ${plural(s.consumers, "consumer")}`;
}

/** @param {Update<Page>} update @param {Top} top */
export function heard(update, top) {
  drawTabs(top);
  /** @param {Page | undefined} data */
  const drawNewest = (data = update.data) => {
    draw({ ...update, data }, top);
    return data?.stream;
  };
  consumers.cancel();
  if (update.data?.stream && !shown.view) consumers.refresh(update.data.coverage?.revision, drawNewest);
  else draw(update, top);
}

/** @param {Update<Page>} update @param {Top} top */
function draw({ data: page, fault }, top) {
  const { account, name, view } = shown;
  setAccess(page?.has_grant ?? false, top.admin);
  const title = [el("a", { href: "#/accounts/" + account }, account), "/", foreign(name)];
  const stream = page?.stream;
  if (stream) {
    headline([title, ` ${stateOf(stream)}.`], measured(stream));
    drawFigures(stream, page.coverage);
  } else {
    headline([title, fault ? " is not available." : page?.coverage ? " was not found." : ""]);
    for (const id of ["usage", ...figureSections]) put(hiddenSection(id)); // old figures would look current
    put(el("div", { id: "policy" }, page ? whyNoFigures(page, top) : trouble(fault)));
  }
  if (stream && !view) {
    put(el("div", { id: "graphs", class: "figures" },
      graph("New messages per second", ratesOf(pointsOf(historyOf(stream), "last_seq")), perSecond),
      graph("Size", pointsOf(historyOf(stream), "bytes"), sizeOf)));
  }
  if (!page || !view || view === "review") return;
  if (!page.has_grant) stored.showNoGrant(account, top.admin);
  else if (!hasBegunReading) stored.begin(account, name, view);
  hasBegunReading = page.has_grant;
}

/** @param {Page} page @param {Top} top */
function whyNoFigures({ coverage }, top) {
  if (!coverage) return el("p", { class: "soft" }, "Only admins, auditors and users with full or read-only access can see its statistics and consumers.");
  const log = top.inspects ? `#/happened/24///${shown.account}/delete` : owns(top, shown.account) && `#/accounts/${shown.account}//audit`;
  return [el("p", {}, "It was deleted, or is too new to have statistics. ", log && [el("a", { href: log }, "The audit log"), " says who has deleted a stream."]), gaps(coverage)];
}

/** @param {Stream} s @param {Coverage | null} coverage */
function drawFigures(s, coverage) {
  put(tiles("usage", [
    ["Size, one replica", againstLimit(s, "bytes")], ["Messages", againstLimit(s, "messages")], [isBucket(s.name) ? "Keys, also deleted ones" : "Subjects", count(s.subjects)],
    ["Reserved, all replicas", s.reserved > 0 ? sizeOf(s.reserved) : soft("nothing")], ["Replicas", el("span", { class: "plain" }, replicas(s))],
    ["Newest message", el("span", { class: "plain" }, ago(s.last_at, "none"))],
  ]));
  const kind = kindOf(s);
  put(el("div", { id: "policy" }, el("p", { class: "soft" }, `${kind[0].toUpperCase() + kind.slice(1)}. ${retentionOf(s)}`), particularsOf(s), coverage && gaps(coverage)));
}

/** @param {Top} top @param {boolean} [hadFocus] */
function drawTabs(top, hadFocus) {
  const { account, name, view } = shown;
  const views = Object.entries(isBucket(name) ? { "": "Consumers", subjects: "Keys", messages: "History" } : { "": "Consumers", messages: "Messages", subjects: "Subjects" });
  if (top.inspects) views.push(["review", "Access review"]);
  showTabs("Views of the stream", views.map(([to, label]) => [streamPage(account, name) + (to && "/" + to), label, to === view]), hadFocus);
}
