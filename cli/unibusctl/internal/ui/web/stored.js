// What a stream of an application account holds: its messages and subjects, or a bucket's history and keys. They are read with the
// viewer's own grant, and only on request. Filters stay out of the address, so that no key gets into the browser's history.
import { put, trouble } from "./dom.js";
import { act } from "./call.js";
import { button, code, count, el, exactTime, pager, sizeOf, soft, table, valueOf } from "./parts.js";
import { offerAccess } from "./own_access.js";
import { payload, saveFile } from "./payload.js";
import { isBucket, streamPage } from "./streams.js";

/** @import {Column} from "./parts.js" */
/** @import {Content} from "./payload.js" */
/**
 * @typedef {Content & {seq: number, at: string, subject: string, removal?: string}} Stored
 * @typedef {{messages: Stored[], before: number, only_last?: boolean}} Messages
 * @typedef {{subject: string, messages: number, last: Stored | null, unread?: string}} Subject
 * @typedef {{subjects: Subject[], offset: number, total: number, too_many: number}} Subjects
 */

const pageSize = 20;
let shown = { account: "", stream: "", view: "" };
/** Counts the requests, so that a late response can tell that it is outdated. */
let requests = 0;
/** The subject that was clicked on the way to the messages. */
let chosen = "";

/** @param {string} account @param {boolean} isAdmin */
export function showNoGrant(account, isAdmin) {
  requests++;
  put(el("section", { id: "stored", class: "part" }, el("div", { class: "nothing" },
    el("p", {}, "Messages, keys and headers are only for users with a grant for this account."), offerAccess(account, isAdmin))));
}

/** Returns a subject as people know it: in a bucket, the key. @param {string} subject */
const nameOf = subject => isBucket(shown.stream) ? subject.replace(/^\$KV\.[^.]+\./, "") : subject;
/** A mirror keeps the subjects of the bucket that it copies, hence the wildcard. @param {string} typed */
const filterOf = typed => typed && isBucket(shown.stream) ? "$KV.*." + typed : typed;

/** @param {string} account @param {string} stream @param {string} view messages or subjects */
export function begin(account, stream, view) {
  shown = { account, stream, view };
  const first = chosen;
  chosen = "";
  /** @param {SubmitEvent & {target: HTMLFormElement}} e */
  const onsubmit = e => {
    e.preventDefault();
    const typed = valueOf(e.target, "filter");
    const upTo = Number(valueOf(e.target, "seq"));
    load(typed === nameOf(first) ? first : filterOf(typed), view === "messages" ? { before: upTo && upTo + 1 } : {});
  };
  const [label, example, position] = isBucket(stream) ? ["Key", "users.>", "Up to revision"] : ["Subject", "orders.>", "Up to sequence"];
  put(el("section", { id: "stored", class: "part stored", "aria-label": "Contents" },
    el("form", { class: "row", role: "search", onsubmit },
      el("input", { id: "stored-filter", name: "filter", value: nameOf(first), placeholder: `${label}, such as ${example}`, "aria-label": label + " filter", autocomplete: "off" }),
      view === "messages" && el("input", { id: "stored-seq", name: "seq", type: "number", min: 1, placeholder: position, "aria-label": position }),
      el("button", { id: "stored-show", class: "btn" }, "Show")),
    el("div", { id: "stored-list" }, el("p", { class: "nothing" }, "Loading…")),
    el("p", { class: "soft" }, "Read with your own grant, and without a consumer: nothing is acknowledged or removed.")));
  load(first, {});
}

/** @param {string} filter @param {{before?: number, offset?: number}} position */
async function load(filter, position) {
  const mine = ++requests;
  const { account, stream, view } = shown;
  const address = location.hash;
  document.getElementById("stored-list")?.setAttribute("aria-busy", "true");
  const content = await act(view, { account, stream, filter, ...position }).then(
    page => view === "messages" ? messageList(page, filter, Boolean(position.before)) : subjectList(page, filter), trouble);
  if (mine === requests && address === location.hash) put(el("div", { id: "stored-list" }, content));
}

/** @param {Stored} m */
function contentOf(m) {
  if (m.removal && isBucket(shown.stream)) return el("span", { class: "plate" }, m.removal);
  const { account, stream } = shown;
  const download = async () => saveFile(`${stream}-${m.seq}.bin`, Uint8Array.fromBase64(await act("payload", { account, stream, seq: m.seq, subject: m.subject, at: m.at })));
  return payload(`stored-${account}-${stream}-${m.seq}`, m, download);
}

/** @param {Messages} page @param {string} filter @param {boolean} isOlder */
function messageList({ messages, before, only_last: onlyLast }, filter, isOlder) {
  const bucket = isBucket(shown.stream);
  /** @type {Column<Stored>[]} */
  const columns = [
    { title: bucket ? "Key" : "Subject", cell: m => code(nameOf(m.subject)) },
    { title: bucket ? "Value" : "Payload", class: "rest", cell: contentOf },
    { title: "Size", class: "n wide", cell: m => sizeOf(m.size) },
    { title: "Time", class: "n meta", cell: m => exactTime(m.at) },
    { title: bucket ? "Revision" : "Sequence", class: "n meta seq", cell: m => String(m.seq) },
  ];
  const none = before ? "Nothing matches so far. Select Older to keep searching." : filter || isOlder ? "Nothing matches." : "It is empty.";
  return [
    messages.length ? table(columns, messages) : el("p", { class: "nothing" }, none),
    onlyLast && el("p", { class: "soft" }, "Your grant allows only the newest one."),
    (isOlder || before > 0) && el("div", { class: "pager" }, soft("the newest first"),
      isOlder && button("stored-newest", "Newest", () => load(filter, {})), before > 0 && button("stored-older", "Older", () => load(filter, { before }))),
  ];
}

/** @param {Subjects} page @param {string} filter */
function subjectList(page, filter) {
  const bucket = isBucket(shown.stream);
  const href = `#/${streamPage(shown.account, shown.stream)}/messages`;
  /** @type {Column<Subject>[]} */
  const columns = [
    { title: bucket ? "Key" : "Subject", cell: s => el("a", { href, data: { row: "" }, onclick: () => { chosen = s.subject; } }, code(nameOf(s.subject))) },
    { title: bucket ? "Value" : "Newest payload", class: "rest", cell: s => s.last ? contentOf(s.last) : soft(s.unread ?? "") },
    { title: bucket ? "Changed" : "Time", class: "n wide", cell: s => s.last && exactTime(s.last.at) },
    { title: bucket ? "Revisions" : "Messages", class: "n wide", cell: s => count(s.messages) },
  ];
  return [
    page.subjects.length ? table(columns, page.subjects) : !page.too_many && el("p", { class: "nothing" }, filter ? "Nothing matches." : "It is empty."),
    page.too_many > 0 && el("p", { class: "nothing" }, `Its ${count(page.too_many)} ${bucket ? "keys" : "subjects"} are too many to list. Use a narrower filter.`),
    pager("stored", page, pageSize, offset => load(filter, { offset })),
  ];
}
