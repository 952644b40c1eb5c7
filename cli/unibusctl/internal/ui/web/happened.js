// The history page: the audit log as a list of events, the newest first. Admins see all of it.
import { $, $$, el, svg, put, cmd, ask, field, trouble, sentence, time, day, dayOf, when, midnight } from "./dom.js";
import { act } from "./call.js";

// Owners see what was changed in their rooms.
export const forbidden = top => !top.inspects && !top.rooms.some(r => r.role === "owner");

const kinds = { all: "All", no: "Denied", change: "Changes", access: "Access changes", delete: "Deletes and purges", connect: "Connections" };
// The address is WHEN/USER/ROOM/ACCOUNT/KIND/CURSOR: see parseAuditFilter in audit_filter.go.
let kind = "all", cursor = "", data, at = ["24", "", "", ""];
let chosen; // what the form says
let turning = false; // a link to another page of the log was used, and has gone with its page

const address = (parts, ...more) => "#/happened/" + [...parts, ...more].map(encodeURIComponent).join("/");

export function show(main, about) {
  const parts = [...about.split("/"), "", "", "", "", ""];
  at = parts.slice(0, 4);
  at[0] ||= "24";
  kind = parts[4] || "all";
  cursor = parts[5];
  data = undefined;
  turning = Boolean(document.activeElement?.closest("#story .pager"));
  if (!main.classList.contains("past")) {
    main.className = "page past";
    main.replaceChildren(el("header", { id: "verdict" }), filter(), el("section", { id: "story" }));
  } else if (chosen !== at.join("/")) $("#filter").replaceWith(filter()); // after Back
  for (const b of $$("#filter [aria-pressed]")) b.setAttribute("aria-pressed", String(b.id === "kind-" + kind));
  instead("Loading the audit log…");
}

// instead replaces the events, which would look as if they were current and matched the filter.
function instead(headline, ...content) {
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, headline)));
  $("#story").replaceWith(el("section", { id: "story", class: "story" }, content));
  $("#kind-no").replaceChildren(kinds.no);
}

export function heard(e, top) {
  if (e.is === "top") $("#kind-access").hidden = !top.inspects;
  if (e.is !== "happened") return;
  data = e.data;
  if (!data) return instead("The audit log is not available.", trouble(e.fault));
  const period = [data.since && "since " + when(data.since), ended() && "until " + when(data.until)].filter(Boolean).join(" ");
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, data.say), el("p", { class: "soft" }, period && period[0].toUpperCase() + period.slice(1) + " ", top.inspects && el("button", { id: "verify", class: "btn add", onclick: verify }, "Verify the audit log"))));
  story();
  if (turning) ($("#story [data-row]") ?? $("#story .pager a:last-child"))?.focus();
  turning = false;
}

const ended = () => data.until && new Date(data.until) < Date.now();

function filter() {
  chosen = at.join("/");
  const go = () => {
    if (days()) since.value = ""; else since.value ||= "24";
    const parts = [days() || since.value, who.value.trim(), room.value.trim(), account.value.trim()];
    chosen = parts.join("/");
    location.hash = address(parts, kind);
  };
  const [begin, end] = at[0].includes("~") ? at[0].split("~").map(s => isNaN(new Date(s * 1000)) || !s ? undefined : new Date(s * 1000)) : [], date = d => new Date(d - d.getTimezoneOffset() * 6e4).toISOString().slice(0, 10);
  const first = el("input", { type: "date", id: "first-day", onchange: go, value: begin ? date(begin) : "" }), last = el("input", { type: "date", id: "last-day", onchange: go, value: end ? date(new Date(end - 1)) : "" });
  const days = () => (first.value || last.value) && (first.value && midnight(first.value) / 1000) + "~" + (last.value && midnight(last.value, 1) / 1000);
  const since = el("select", { onchange: () => { first.value = last.value = ""; go(); } }, [["1", "an hour ago"], ["24", "yesterday"], ["168", "a week ago"], ["744", "a month ago"], ["all", "the beginning"], ["", "these days"]].map(([v, t]) => el("option", { value: v, disabled: !v, selected: v === (begin || end ? "" : at[0]) }, t)));
  const who = el("input", { value: at[1], onchange: go, autocomplete: "off" }), room = el("input", { value: at[2], onchange: go, autocomplete: "off" });
  const account = el("input", { id: "audit-account", value: at[3], onchange: go, autocomplete: "off" });
  const form = el("form", { id: "filter", class: "filter", role: "search", onsubmit: e => { e.preventDefault(); go(); } },
    Object.entries(kinds).map(([k, text]) => el("button", { type: "button", id: "kind-" + k, class: "btn add", "aria-pressed": String(k === kind), onclick: () => { location.hash = address(at, k); } }, text)), field("User", who), field("Account", account), field("Room", room), field("Since", since), field("From", first), field("To", last));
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
  const shown = data.events, refused = shown.filter(e => e.is === "no").length, opened = new Set([...document.querySelectorAll("#story [open]")].map(d => d.id));
  $("#kind-no").replaceChildren(kinds.no, refused ? el("span", { class: "count" }, refused) : "");
  const parts = [];
  let last = "", list;
  for (const e of shown) {
    if (dayOf(e.at) !== last) { last = dayOf(e.at); parts.push(el("h2", {}, day(e.at)), list = el("ol")); }
    list.append(event(e, opened));
  }
  const none = data.older ? "No events match so far, but the older entries haven't been searched." : cursor ? "No older events match." : kind === "no" ? "Nothing was denied." : "No events match.";
  if (!shown.length) parts.push(el("p", { class: "soft none" }, none));
  if (data.omitted_rooms) parts.push(el("p", { class: "soft none" }, `${data.omitted_rooms} of your rooms are left out. Filter by room to see them.`));
  if (cursor || data.older) parts.push(el("nav", { class: "pager", "aria-label": "Pages of the audit log" },
    cursor && el("a", { id: "newest", class: "btn", href: address(at, kind) }, "Newest entries"), data.older && el("a", { id: "older", class: "btn", href: address(at, kind, data.older) }, "Older entries")));
  put(el("section", { id: "story", class: "story" }, shown.length > 0 && night(shown), parts));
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
  const begin = +new Date(data.since ?? events.at(-1).first), span = Math.max((ended() ? new Date(data.until) : Math.ceil(Date.now() / 6e4) * 6e4) - begin, 1), n = 24, all = Array(n).fill(0), no = Array(n).fill(0);
  for (const e of events) { const i = Math.min(n - 1, Math.floor(n * (new Date(e.at) - begin) / span)); if (i >= 0) { all[i]++; if (/no|down/.test(e.is) && e.is !== "node") no[i]++; } }
  const most = Math.max(...all, 1), h = v => Math.round(50 * v / most), bars = (list, from) => list.map((v, i) => v ? `M${15 + 30 * i} ${56 - h(from?.[i] ?? 0)}v${-h(v)}` : "").join("");
  const rest = all.map((v, i) => v - no[i]);
  return [svg("svg", { class: "night", viewBox: "0 0 720 56", preserveAspectRatio: "none", role: "img", "aria-label": "When it happened" }, svg("path", { d: bars(rest) }), svg("path", { class: "no", d: bars(no, rest) })),
    el("p", { class: "axis soft" }, el("span", {}, when(begin)), el("span", {}, ended() ? when(data.until) : "now"))];
}
