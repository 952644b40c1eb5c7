// The history page: the audit log as a list of events, the newest first. Admins see all of it.
import { $, el, svg, put, cmd, ask, field, trouble, sentence, time, day, dayOf, when, midnight } from "./dom.js";
import { act } from "./call.js";

// Owners see what was changed in their rooms.
export const forbidden = top => !top.inspects && !top.rooms.some(r => r.role === "owner");

const kinds = { all: "All", no: "Denied", change: "Changes", delete: "Deletes and purges", connect: "Connections" };
let kind = "all", data, at = ["24", "", "", ""];
let chosen; // what the form says

export function show(main, about) {
  at = [...about.split("/"), "", "", ""].slice(0, 4);
  at[0] ||= "24";
  if (about.split("/")[4] === "delete") kind = "delete";
  else if (kind === "delete" && !main.classList.contains("past")) kind = "all";
  if (!main.classList.contains("past")) {
    main.className = "page past";
    main.replaceChildren(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, "Loading the audit log…")), filter(), el("section", { id: "story", class: "story" }));
  } else if (chosen !== at.join("/")) $("#filter").replaceWith(filter()); // after Back
}

export function heard(e, top) {
  if (e.is !== "happened") return;
  if (!e.data) {
    put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, "The audit log is not available.")));
    return put(el("section", { id: "story", class: "story" }, trouble(e.fault)));
  }
  data = e.data;
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, data.say), el("p", { class: "soft" }, "Since " + when(data.since) + (Date.now() - new Date(data.until) > 6e4 ? " until " + when(data.until) : "") + " ", top.inspects && el("button", { id: "verify", class: "btn add", onclick: verify }, "Verify the audit log"))));
  story();
}

function filter() {
  chosen = at.join("/");
  const go = () => {
    if (days()) since.value = ""; else since.value ||= "24";
    const parts = [days() || since.value, who.value.trim(), room.value.trim(), account.value.trim()];
    chosen = parts.join("/");
    location.hash = "#/happened/" + parts.map(encodeURIComponent).join("/");
  };
  const [begin, end] = at[0].includes("~") ? at[0].split("~").map(s => new Date(s * 1000)) : [], date = d => new Date(d - d.getTimezoneOffset() * 6e4).toISOString().slice(0, 10);
  const first = el("input", { type: "date", id: "first-day", onchange: go, value: begin ? date(begin) : "" }), last = el("input", { type: "date", id: "last-day", onchange: go, value: end ? date(new Date(end - 1)) : "" });
  const days = () => (first.value || last.value) && midnight(first.value || last.value) / 1000 + "~" + midnight(last.value || date(new Date()), 1) / 1000;
  const since = el("select", { onchange: () => { first.value = last.value = ""; go(); } }, [["1", "an hour ago"], ["24", "yesterday"], ["168", "a week ago"], ["744", "a month ago"], ["", "these days"]].map(([v, t]) => el("option", { value: v, disabled: !v, selected: v === (begin ? "" : at[0]) }, t)));
  const who = el("input", { value: at[1], onchange: go, autocomplete: "off" }), room = el("input", { value: at[2], onchange: go, autocomplete: "off" });
  const account = el("input", { id: "audit-account", value: at[3], onchange: go, autocomplete: "off" });
  const form = el("form", { id: "filter", class: "filter", role: "search", onsubmit: e => { e.preventDefault(); go(); } },
    Object.entries(kinds).map(([k, text]) => el("button", { type: "button", id: "kind-" + k, class: "btn add", "aria-pressed": String(k === kind), onclick: () => {
      kind = k;
      for (const b of form.querySelectorAll("[aria-pressed]")) b.setAttribute("aria-pressed", String(b.id === "kind-" + k));
      story();
    } }, text)), field("User", who), field("Account", account), field("Room", room), field("Since", since), field("From", first), field("To", last));
  return form;
}

async function verify(e) {
  const b = e.target;
  b.disabled = true; b.textContent = "Verifying…";
  try {
    const r = await act("verify");
    ask({ title: r.ok ? "The audit log is intact." : "The audit log failed verification.", yes: "Close", text: r.ok ? `${r.entries} entries in ${r.blocks} blocks are consistent, according to the node that answered. To verify them independently, run:` : r.findings[0]?.problem + (r.untrusted_signers ? ". This is expected if the cluster's signing key has been replaced. To check, add --signer with the old and the new public key to this command:" : ""),
      fields: [cmd("unibusctl --direct audit verify")], act: async () => {} });
  } catch (fault) { b.after(trouble(fault)); }
  b.disabled = false; b.textContent = "Verify the audit log";
}

function story() {
  if (!data) return;
  const refused = data.events.filter(e => e.is === "no").length;
  $("#kind-no").replaceChildren(kinds.no, refused ? el("span", { class: "count" }, refused) : "");
  const shown = kind === "delete" ? data.deletions : data.events.filter(e => kind === "all" || e.is === kind || kind === "change" && /node|down/.test(e.is)), opened = new Set([...document.querySelectorAll("#story [open]")].map(d => d.id));
  const parts = [];
  let last = "", list;
  for (const e of shown) {
    if (dayOf(e.at) !== last) { last = dayOf(e.at); parts.push(el("h2", {}, day(e.at)), list = el("ol")); }
    list.append(event(e, opened));
  }
  if (!shown.length) parts.push(el("p", { class: "soft none" }, kind === "no" ? "Nothing was denied." : "No events match."));
  if (data.cut) parts.push(el("p", { class: "soft none" }, "There are more entries. Filter by user, account or room, or run unibusctl audit list."));
  put(el("section", { id: "story", class: "story" }, night(shown), parts));
}

function event(e, opened) {
  const id = `ev-${e.first}-${e.words.join("")}`, more = e.from.length || e.next || e.times > 1;
  return el("li", { class: "ev" + ({ no: " no", down: " no", connect: " small", typo: " small" }[e.is] ?? "") }, el("time", { dateTime: e.at }, time(e.at)),
    el("details", { id, open: opened.has(id) }, el("summary", { data: { row: "" } }, el("span", {}, e.words.map((w, i) => i % 2 ? el("b", {}, el("bdi", {}, w)) : w), e.times > 1 && ` ${e.times} times`), e.why && el("small", {}, el("bdi", {}, e.why.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, at => isNaN(new Date(at)) ? at : when(at))))),
      more && el("div", {}, el("p", {}, (e.times > 1 ? `Since ${when(e.first)}. ` : "") + (e.from.length ? `From ${e.from.join(", ")}.` : "")), e.next && cmd(e.next))));
}

// night draws the number of events over time, with refusals and failures in another
// colour.
function night(events) {
  const begin = +new Date(data.since), span = Math.max(new Date(data.until) - begin, 1), n = 24, all = Array(n).fill(0), no = Array(n).fill(0);
  for (const e of events) { const i = Math.min(n - 1, Math.floor(n * (new Date(e.at) - begin) / span)); if (i >= 0) { all[i]++; if (/no|down/.test(e.is) && e.is !== "node") no[i]++; } }
  const most = Math.max(...all, 1), h = v => Math.round(50 * v / most), bars = (list, from) => list.map((v, i) => v ? `M${15 + 30 * i} ${56 - h(from?.[i] ?? 0)}v${-h(v)}` : "").join("");
  const rest = all.map((v, i) => v - no[i]);
  return [svg("svg", { class: "night", viewBox: "0 0 720 56", preserveAspectRatio: "none", role: "img", "aria-label": "When it happened" }, svg("path", { d: bars(rest) }), svg("path", { class: "no", d: bars(no, rest) })),
    el("p", { class: "axis soft" }, el("span", {}, when(begin)), el("span", {}, Date.now() - new Date(data.until) > 6e4 ? when(data.until) : "now"))];
}
