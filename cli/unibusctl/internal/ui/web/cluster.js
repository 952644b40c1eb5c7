// The cluster page: the nodes as stations on a line, their problems, and figures.
import { dots, el, svg, put, cmd, past, when, size } from "./dom.js";
import * as attention from "./attention.js";
import { rateParts } from "./rates.js";
import { worstStreams } from "./streams.js";

let seen, clients = {}; // the last picture of the cluster, and who is connected to each node

let worst, ownOpen;

export function show(main) {
  if (main.className === "page") return;
  main.className = "page";
  attention.reset();
  worst = seen = undefined;
  clients = {};
  main.replaceChildren(el("div", { id: "verdict", role: "status" }), el("section", { id: "bus", class: "bus" }), el("div", { id: "attention", hidden: true }), el("div", { id: "figures", class: "figures" }));
}

export function heard(e, top) {
  if (e.is === "account-attention") worst = e.data?.worst;
  if (!attention.heard(e)) {
    if (e.is === "on") clients = e.data ?? {};
    else if (e.is === "cluster" && e.data) seen = e.data;
    else return;
  }
  if (!seen) return;
  const p = seen;
  put(el("div", { id: "verdict", role: "status" }, el("header", { class: "verdict" }, el("h1", {}, p.say, !p.short && attention.summary(p.wrong.length)), el("p", { class: "soft" }, "Updated ", el("time", { data: { heard: "" } }, "just now")))));
  bus(p, top);
  put(attention.section(p.off));
  figures(p, top);
}

function bus(p, top) {
  const stations = p.stations.map(s => {
    const on = s.is === "down" ? [] : clients[s.name] ?? [], moved = on.filter(c => c.moved).length;
    return el("div", { class: "node", id: "node-" + s.name, data: { is: s.is } }, el("b", { class: "disc" }, s.name),
      el("p", { class: "is" }, el("b", {}, s.word), s.since ? past(s.since) : el("small", {}, on.length ? `${on.length} connected${moved ? `, ${moved} failed over` : ""}` : s.more || " "),
        s.facts?.map(fact => el("small", { class: "fact" }, fact))),
      el("ul", { class: "on" }, on.slice(0, 12).map(c => el("li", { class: c.moved ? "moved" : "" }, el("bdi", {}, c.name))), on.length > 12 && el("li", {}, `${on.length - 12} more`)));
  });
  const bad = p.wrong.filter(w => !w.warn), warn = p.wrong.filter(w => w.warn);
  const wrong = [...bad, ...warn].map(w => {
    return el("section", { class: (w.at.length > 2 ? "wrong all" : "wrong " + w.at.map(n => "n" + (p.stations.findIndex(s => s.name === n) + 1)).join(" ")) + (w.warn ? " warn" : "") }, el("div", {}, el("h2", {}, w.what), w.then && el("p", {}, w.then)),
      el("div", {}, w.on && el("p", { class: "soft" }, "On ", w.on, ":"), w.next.map(cmd), w.code && el("p", { class: "soft" }, "Condition: ", el("code", {}, w.code))));
  });
  const line = el("section", { id: "bus", class: "bus" + (p.off || 2 * p.stations.filter(s => s.is !== "down").length < p.stations.length ? " off" : ""), "aria-label": "Nodes" }, stations, wrong.length ? wrong : el("div", { class: "calm" }, p.upgrade ? [el("p", {}, p.upgrade), cmd(p.finish)] : attention.calm(top.inspects ? p.calm : "Nothing to do.", p.saved?.old)));
  line.style.setProperty("--stations", Math.max(1, p.stations.length)); // before put, which compares it too
  put(line);
}

function figures(p, top) {
  const names = p.stations.map(s => s.name), parts = [];
  if (worst?.total && !p.off) parts.push(worstStreams(worst));
  if (p.saved && top.inspects && !p.off) parts.push(backupsPart(p.saved));
  if (top.inspects && !p.off) parts.push(...rateParts(p.rates));
  if (p.disks.length) parts.push(el("section", { class: "part wide-part" }, el("h2", {}, "Disks"),
    el("table", { class: "stores" }, el("thead", {}, el("tr", {}, el("th", {}, "Node"), el("th", {}, "Used"), el("th", { class: "wide" }, "Reserved"), el("th", {}, "Free"))),
      el("tbody", {}, p.disks.map(d => el("tr", {}, el("th", {}, d.node), el("td", {}, `${size(d.used)} of ${size(d.limit)}`), el("td", { class: "wide" }, size(d.reserved)), el("td", {}, size(d.free))))))));
  const days = p.ends.flatMap(c => Object.values(c.days)), least = Math.min(...days);
  if (days.length && top.inspects && least >= 30) parts.push(el("section", { class: "part wide-part" }, el("h2", {}, "Certificates"), el("p", {}, `All ${days.length} that the nodes report are valid for at least ${least} days.`)));
  else if (days.length && top.inspects) parts.push(el("section", { class: "part wide-part" }, el("h2", {}, "Certificates ", el("small", {}, "days left")),
    el("table", { class: "num" }, el("thead", {}, el("tr", {}, el("th", {}, "Presented to"), names.map(n => el("th", {}, n)))),
      el("tbody", {}, p.ends.map(c => el("tr", {}, el("th", {}, c.for), names.map(n => el("td", {}, c.days[n] === undefined ? "?" : c.days[n] < 30 ? el("span", { class: "plate warn" }, c.days[n]) : c.days[n]))))))));
  const place = led => { const e = dots(names.map(n => n === led ? "leads" : "ok"), true); e.setAttribute("aria-label", led); e.setAttribute("role", "img"); return e; };
  const fullest = Math.max(0, ...p.streams.map(s => s.max_bytes > 0 ? s.bytes / s.max_bytes : 0)), open = ownOpen ?? fullest > .8;
  if (p.streams.length) parts.push(el("details", { id: "own-streams", class: "part wide-part", open }, el("summary", { id: "own-streams-title", onclick: e => { ownOpen = !e.currentTarget.parentNode.open; } }, el("h2", {}, "Streams of unibus and its rooms"), " ", el("small", {}, `the fullest is at ${Math.round(100 * fullest)} %`)),
    el("table", { class: "stores" }, el("thead", {}, el("tr", {}, el("th", {}, "Contents"), el("th", {}, "Leader (filled)"), el("th", {}, "Usage"), el("th", {}, "Size"), el("th", { class: "wide" }, "When full"))),
      el("tbody", {}, p.streams.map(s => el("tr", {}, el("th", {}, s.holds), el("td", {}, place(s.led)), el("td", {}, gauge(s.bytes, s.max_bytes)), el("td", {}, `${size(s.bytes)} of ${size(s.max_bytes)}`), el("td", { class: "wide soft" }, s.then)))))));
  put(el("div", { id: "figures", class: "figures" }, parts));
}

function gauge(used, limit) {
  const share = limit ? Math.round(100 * used / limit) : 0;
  return svg("svg", { class: "gauge" + (share > 80 ? " high" : ""), role: "img", "aria-label": share + " %" }, svg("rect", { width: Math.max(share, used ? 1 : 0) + "%", height: 8 }));
}

/** @param {{at: string, old: boolean, say: string, offsite_at?: string, read_back?: boolean, scheduled: boolean, problems: string[], next?: string}} saved */
function backupsPart(saved) {
  /** @param {string} word */
  const plate = word => el("span", { class: "plate warn" }, word);
  const lines = saved.problems.map(what => el("p", {}, plate("problem"), ` ${what[0].toUpperCase()}${what.slice(1)}.`));
  if (saved.say) {
    let offsite = "No off-site copy is on record.";
    if (saved.offsite_at && !saved.read_back) offsite = `Your upload command accepted the backup made ${when(saved.offsite_at)}, but the copy was not verified.`;
    else if (saved.offsite_at === saved.at) offsite = "It was uploaded off-site and found at the destination.";
    else if (saved.offsite_at) offsite = `The newest off-site backup was made ${when(saved.offsite_at)}.`;
    const isOnlyOld = saved.old && !saved.problems.length;
    lines.push(el("p", {}, isOnlyOld && plate("old"), ` The newest was made ${when(saved.at)}: ${saved.say}. ${offsite}`));
  } else {
    lines.push(el("p", {}, plate("none"), " No backup is on record. Incomplete backups are not counted."));
  }
  if (!saved.scheduled) lines.push(el("p", {}, "No backups are scheduled."));
  if (saved.next) lines.push(cmd(saved.next));
  return el("section", { class: "part wide-part" }, el("h2", {}, "Backups"), lines);
}
