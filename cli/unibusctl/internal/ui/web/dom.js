// Small parts of the page.

export const $ = (css, from = document) => from.querySelector(css);
export const $$ = (css, from = document) => [...from.querySelectorAll(css)];

// el makes an element. Names with a dash, role, for and colspan become attributes, and
// all others properties.
export function el(tag, props = {}, ...kids) {
  const e = document.createElement(tag);
  for (const [name, value] of Object.entries(props)) {
    if (value === undefined || value === false || value === null) continue;
    if (/-|^(role|for|colspan)$/.test(name)) e.setAttribute(name, value);
    else if (name === "data") Object.assign(e.dataset, value);
    else e[name === "class" ? "className" : name] = value;
  }
  e.append(...kids.flat(9).filter(k => k !== undefined && k !== null && k !== false));
  return e;
}

export function svg(tag, attributes = {}, ...kids) {
  const e = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) e.setAttribute(name, value);
  e.append(...kids);
  return e;
}

// who shows the name of a sender or member, and marks hooks.
export const who = called => { const hook = called.endsWith(" (hook)"); return [el("bdi", {}, hook ? called.slice(0, -7) : called), hook && el("small", {}, " hook")]; };

export const lock = () => svg("svg", { class: "lock", viewBox: "0 0 13 15", role: "img", "aria-label": "encrypted" },
  svg("path", { d: "M2 6V4.5a4.5 4.5 0 0 1 9 0V6h1v9H1V6Zm2 0h5V4.5a2.5 2.5 0 0 0-5 0Z" }));

// dots shows the state of each node as a small dot, always in the same order.
export const dots = (list, off) => el("span", { class: "tri" + (off ? " off" : "") }, list.map(is => el("i", { class: is === "ok" ? "" : is })));

// past shows how long ago something was. tick updates that text in place, so that put
// need not replace the element.
export const past = at => el("small", { data: { past: at } }, ago(at));
export const tick = (within = document) => { for (const t of $$("[data-past]", within)) t.textContent = ago(t.dataset.past); };

// put replaces the element with the same id if it differs, and keeps the keyboard
// focus. It finds the focused control again by its id or link, because another control
// at the same position may do something else. Only a control without both is found by
// its position. A field in which somebody types stays the same element, with its caret.
const scrolled = new WeakSet(); // to ask an element would lay out the page
addEventListener("scroll", e => scrolled.add(e.target), true);
const controls = within => $$("a, button, input, select, textarea, summary", within);
export function put(fresh) {
  const old = document.getElementById(fresh.id);
  if (!old) return old;
  if (old.contains(pressed)) { held.set(old, fresh); return old; }
  held.delete(old);
  tick(old);
  if (old.isEqualNode(fresh)) return old;
  const at = document.activeElement, inside = old.contains(at), id = at?.id, href = at?.getAttribute("href"), i = controls(old).indexOf(at);
  const scroll = scrolled.has(old) && old.scrollTop;
  old.replaceWith(fresh);
  if (inside && id && at.matches("input")) document.getElementById(id)?.replaceWith(at);
  if (scroll) { fresh.scrollTop = scroll; scrolled.add(fresh); }
  if (inside) (id ? document.getElementById(id) : href ? $$("a", fresh).find(a => a.getAttribute("href") === href) : controls(fresh)[i])?.focus({ preventScroll: true });
  return fresh;
}

// What is replaced between the press of a button and its release gets no click, and beside a busy
// room the list of rooms changes ten times a second. So put waits for the release.
let pressed = null;
const held = new Map();
addEventListener("pointerdown", e => { pressed = e.target.closest("a, button"); }, true);
for (const end of ["click", "auxclick", "pointercancel", "contextmenu", "pointerup"]) addEventListener(end, e => {
  if (e.type === "pointerup" && pressed?.contains(e.target) && !pressed.disabled) return; // a click follows
  pressed = null;
  setTimeout(() => { for (const [old, fresh] of [...held]) { held.delete(old); if (old.isConnected) put(fresh); } });
}, true);

// cmd shows a command with a button that copies it. Options are not broken at their
// hyphens.
export function cmd(line) {
  const parts = line.split(/((?<= )--[\w-]+)/).map((s, i) => i % 2 ? el("span", {}, s) : s);
  return el("div", { class: "cmd" }, el("code", {}, parts), el("button", { type: "button", data: { copy: "" } }, "Copy"));
}

// trouble shows an error of the server, and the command or advice that helps.
export function trouble(fault) {
  const box = el("div", { class: "fault", role: "alert" }, el("p", {}, sentence(fault.say)));
  if (fault.next === "unibusctl cluster status") box.append(el("p", {}, el("a", { href: "#/cluster" }, "See what is wrong")));
  else if (fault.next) box.append(/^(unibusctl|sudo|ssh|make|rm|chmod) /.test(fault.next) ? cmd(fault.next) : el("p", { class: "soft" }, sentence(fault.next)));
  return box;
}

// hooks shows the hooks whose secrets a user still knows after a change took their
// access, with the commands that replace these secrets.
export const hooks = change => change?.hooks && el("div", {}, el("p", {}, "This user has seen the secrets of these hooks, and can still publish through them. Read tokens have stopped working. Run these commands to replace the secrets; the old ones keep working for up to an hour:"),
  change.hooks.map(h => h.seen_only_old && !h.reads ? el("p", {}, `${h.name} has been renewed. Its old secret ends ${when(h.secrets[1].until)}.`) : cmd(`unibusctl hook renew ${h.room} ${h.name}`)));

// doubt warns about a change that a node has not confirmed.
export const doubt = change => change?.verified === false && el("div", {}, el("p", {}, `The change is made, but ${change.unproven?.join(" and ") || "not every node"} has not confirmed it. Old connections there may still be open. Repeat the change when all nodes are reachable:`),
  cmd("unibusctl cluster status"));

export const sentence = s => s ? s[0].toUpperCase() + s.slice(1) + (/[.!?:]$/.test(s) ? "" : ".") : "";

// ask opens a dialog. It calls act when the person confirms, and shows an error of act
// in the dialog.
export function ask({ title, text, fields = [], yes, bad, keep = "Cancel", act }) {
  const go = el("button", { class: "btn main" + (bad ? " bad" : "") }, yes);
  const no = el("button", { class: "btn", type: "button" }, keep);
  const said = el("div", {});
  const form = el("form", {}, el("h2", {}, title), text && el("p", {}, text), fields, said, el("div", { class: "row" }, go, no));
  const box = el("dialog", { class: "ask", "aria-label": title }, form), opener = document.activeElement?.id;
  no.onclick = () => box.close();
  box.onclose = () => { box.remove(); if (opener && document.activeElement === document.body) document.getElementById(opener)?.focus(); };
  form.onsubmit = async e => {
    e.preventDefault();
    go.disabled = true; said.replaceChildren();
    try {
      const left = await act(form, said);
      if (!left) box.close(); else { go.remove(); no.textContent = "Done"; no.focus(); }
    } catch (fault) { said.replaceChildren(trouble(fault)); said.scrollIntoView({ block: "nearest" }); }
    go.disabled = false;
  };
  document.body.append(box);
  box.showModal();
  (bad ? no : $("input, select", form) ?? go).focus();
  return box;
}

// suggest lets an input offer names as the person types.
export function suggest(input, names) {
  const list = el("datalist", { id: "names-" + input.name });
  input.setAttribute("list", list.id);
  names.then(all => list.append(...all.map(value => el("option", { value }))));
  return [input, list];
}

export const field = (label, control) => el("label", { class: "field" }, el("span", {}, label), control);
export const choice = (name, options, value) => el("select", { name }, Object.entries(options).map(([v, text]) => el("option", { value: v, selected: v === value }, text)));

// Times and sizes in a readable form.
const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const long = new Intl.DateTimeFormat("en-GB", { weekday: "long", day: "numeric", month: "long" });
const short = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "long" });
export const time = at => clock.format(new Date(at));
export const dayOf = at => new Date(at).toDateString();
export const day = at => long.format(new Date(at));
export function when(at) {
  const days = Math.round((new Date(dayOf(at)) - new Date(dayOf(Date.now()))) / 864e5);
  if (Math.abs(days) <= 1) return ["yesterday ", "", "tomorrow "][days + 1] + time(at);
  if (Math.abs(days) < 7) return new Date(at).toLocaleDateString("en-GB", { weekday: "long" }) + " " + time(at);
  return short.format(new Date(at)) + (Math.abs(days) > 300 ? " " + new Date(at).getFullYear() : "");
}
export const ago = at => lasts(Date.now() - new Date(at));
// lasts and size write a duration and a size as the command line does.
const spans = [["d", 86400], ["h", 3600], ["m", 60], ["s", 1]];
export function lasts(ms) {
  const s = Math.max(0, Math.floor(ms / 1000)), i = spans.findIndex(([, length]) => s >= length);
  if (s < 60) return s + "s";
  const [unit, length] = spans[i], [lower, lowerLength] = spans[i + 1], rest = Math.floor(s % length / lowerLength);
  return Math.floor(s / length) + unit + (rest ? rest + lower : "");
}
const tenths = new Intl.NumberFormat("en-GB", { minimumFractionDigits: 1, maximumFractionDigits: 1, roundingMode: "halfEven", useGrouping: false });
export function size(n) {
  let i = 0;
  for (; n >= 1024 && i < 4; i++) n /= 1024;
  return (i ? tenths.format(n) : n) + " " + ["B", "KiB", "MiB", "GiB", "TiB"][i];
}

// midnight returns when a day such as 2026-12-24 begins here, or one so many days later.
export const midnight = (date, later = 0) => { const [y, m, d] = date.split("-"); return new Date(y, m - 1, +d + later); };
