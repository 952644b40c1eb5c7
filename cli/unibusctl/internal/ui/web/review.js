// The access review: who can read, write or delete a subject or stream.
import { choice, field, put, trouble, when } from "./dom.js";
import { act } from "./call.js";
import { offerAccess } from "./own_access.js";
import { count, el, foreign, forgetPlaces, hiddenSection, rowLink, showList, soft, valueOf } from "./parts.js";
import { remark } from "./rights.js";

/** @import {Fault} from "./parts.js" */
/**
 * @typedef {{verb: string, subject?: string, stream?: string}} Question
 * @typedef {{kind: string, name: string, answer: string, how: string, tokens?: number, workload_logins?: number}} Holder
 * @typedef {{who: Holder[], notes: string[], warnings: string[] | null, invitees: Record<string, string>,
 *   until: Record<string, {at: string, renewable: boolean}>, offers_access: boolean}} Review see access_review.go
 */

export const sections = ["question", "review-warnings", "review"];
const verbs = { read: "read", write: "write", delete: "delete" };
/** @type {Record<string, string>} */
const kinds = { user: "user", group: "single sign-on group", invite: "open invite", leaf: "leaf node", account: "account, through a share" };
/** Counts the questions, so that a late answer can tell that it is outdated. */
let asked = 0;

/**
 * Shows the form. For a stream, it also asks who can read it.
 * @param {string} account
 * @param {string} [stream] if absent, the form asks for a subject or stream
 */
export function begin(account, stream) {
  asked++;
  /** @param {SubmitEvent & {target: HTMLFormElement}} e */
  const onsubmit = e => {
    e.preventDefault();
    const target = stream ? { stream } : { [valueOf(e.target, "kind")]: valueOf(e.target, "target") };
    load(account, { verb: valueOf(e.target, "verb"), ...target });
  };
  put(el("form", { id: "question", class: "filters", "aria-label": "Access review", onsubmit },
    field("Who can", choice("verb", verbs, "read")),
    !stream && [field("Messages", choice("kind", { subject: "on the subject", stream: "in the stream" }, "subject")),
      field("Subject or stream name", el("input", { name: "target", required: true, autocomplete: "off", autocapitalize: "off", placeholder: "such as orders.new or orders.>" }))],
    el("button", { class: "btn main" }, "Check access")));
  if (stream) load(account, { verb: "read", stream });
}

/** @param {string} account @param {Question} question */
async function load(account, question) {
  const mine = ++asked;
  put(hiddenSection("review-warnings"));
  put(el("p", { id: "review", class: "soft", role: "status" }, "Checking…"));
  await act("who-can", { account, question }).then(
    review => mine === asked && draw(account, question, review),
    (/** @type {Fault} */ fault) => mine === asked && put(el("div", { id: "review" }, trouble(fault))));
}

/** @param {Holder} holder @param {Review} review */
function nameOf({ kind, name }, review) {
  if (kind === "user" || kind === "leaf") return rowLink("people/" + name, name);
  if (kind === "invite") return [review.invitees[name] ?? "", remark(name)];
  return kind === "account" ? rowLink(`accounts/${name}//access`, name) : foreign(name);
}

/** @param {Holder} holder @param {Review} review */
function timeLimitOf({ kind, name }, { until }) {
  if (kind === "group") return soft("while in the group");
  if (kind === "invite") return soft("if used by " + when(until[name]?.at));
  if (kind !== "user") return soft("–");
  if (!Object.hasOwn(until, name)) return soft("no expiry");
  return ["until " + when(until[name].at), until[name].renewable && remark("unless they sign in again")];
}

/** @param {Holder} holder */
const loginsOf = ({ tokens = 0, workload_logins: workloads = 0 }) => tokens + workloads;

/** @param {string} account @param {Question} question @param {Review} review */
function draw(account, question, review) {
  const isUncertain = review.who.some(h => h.answer === "possibly");
  const warnings = [review.warnings?.map(text => remark(text, true)), isUncertain && remark('Treat "possibly" as "yes" until you have checked it. See: unibusctl help access-reviews')];
  put(el("div", { id: "review-warnings", role: "status", hidden: !review.warnings && !isUncertain }, warnings,
    review.offers_access && offerAccess(account, true /* isAdmin */, () => load(account, question))));
  forgetPlaces("review");
  showList({
    id: "review", title: `Who can ${question.verb} ${question.subject ?? "stream " + question.stream}`, searchLabel: "Search the answer", rows: review.who,
    words: h => `${h.name} ${kinds[h.kind]} ${h.answer} ${h.how} ${review.invitees[h.name] ?? ""}`,
    empty: "Nobody has this permission.", below: review.notes.map(note => remark(note)),
    columns: [
      { title: "Name", class: "name", sort: h => h.name, cell: h => nameOf(h, review) },
      { title: "Kind", class: "kind", sort: h => h.kind, cell: h => kinds[h.kind] ?? h.kind },
      { title: "Answer", sort: h => h.answer, cell: h => h.answer === "yes" ? "yes" : el("span", { class: "plate warn" }, h.answer) },
      { title: "Time limit", cell: h => timeLimitOf(h, review) },
      { title: "How", class: "text", sort: h => h.how, cell: h => foreign(h.how) },
      { title: "Tokens", class: "n wide", sort: loginsOf, cell: h => h.kind === "user" ? count(loginsOf(h)) : soft("–") },
    ],
  });
}
