// The search page: what was said in all rooms, also in encrypted ones. unibusctl reads the rooms,
// so the servers need no index and learn nothing.
import { el, field, trouble, who, when, midnight } from "./dom.js";
import { act } from "./call.js";
import * as named from "./names.js";
import { hiddenSection } from "./parts.js";
import { links } from "./text.js";

export const hidden = true; // it has a link of its own at the top, and / leads here

// What is sought is in no address and no title, because a browser keeps those on its disk, and the
// words may be from an encrypted room.
const input = (name, props) => el("input", { name, autocomplete: "off", ...props });
const form = el("form", { id: "search", role: "search", onsubmit: e => { e.preventDefault(); search(); } },
  field("Words", input("words", { type: "search" })), field("By", input("by")), field("Room", input("room")),
  field("From", input("since", { type: "date" })), field("To", input("until", { type: "date" })), el("button", { class: "btn main" }, "Search"));
const names = el("datalist", { id: "room-names" }), hits = el("section", { id: "hits", class: "part", role: "status" });
form.elements.room.setAttribute("list", names.id);
let round = 0;

export function show(main) {
  main.className = "page search console";
  main.replaceChildren(el("h1", { class: "sr" }, "Search"), form, names, hiddenSection("named"), hits);
  form.elements.words.focus();
  if (round) named.searchAgain(); else search();
}

export function seek(words) { form.reset(); form.elements.words.value = words; search(); }

export function heard(e, top) {
  if (e.is === "top" && names.children.length !== top.rooms.length) names.replaceChildren(...top.rooms.map(r => el("option", { value: r.room })));
}

async function search() {
  const { words, by, room, since, until } = Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, value.trim() || undefined]));
  const mine = ++round, say = (...what) => mine === round && hits.replaceChildren(...what.filter(Boolean));
  named.search(by || room || since || until ? "" : words ?? "");
  if (!words && !by && !room && !since && !until) return say(el("p", { class: "soft" }, "Finds accounts, streams and users by name, and room messages that contain all your words. The other fields limit the search to messages."));
  say(el("p", { class: "soft" }, "Searching stored messages."));
  try {
    const found = await act("search", { text: words, user: by, room, since: since && midnight(since), until: until && midnight(until, 1) });
    say(el("h2", {}, found.hits.length ? `${found.hits.length}${found.more ? " newest" : ""} message${found.hits.length === 1 ? "" : "s"}` : "No room messages were found."),
      found.wrong.length > 0 && el("p", { class: "fault" }, `Only partly searched: ${found.wrong.join(", ")}. Search one room at a time, or choose a later start date.`),
      el("ol", {}, found.hits.map(h => el("li", {}, el("a", { href: `#/rooms/${h.room}/${h.seq}`, data: { row: "" } }, h.room, ", ", el("time", { dateTime: h.at }, when(h.at))), " ", el("b", {}, who(h.name)),
        el("p", { dir: "auto" }, part(h.text, words))))),
      found.more && el("p", { class: "soft" }, "There are older matches. Add a search word, or set an end date."));
  } catch (fault) { say(trouble(fault)); }
}

// part returns the lines around the first word that was sought.
function part(text, words = "") {
  const low = text.toLowerCase(), at = Math.max(0, ...words.toLowerCase().split(/\s+/).filter(Boolean).slice(0, 1).map(w => low.indexOf(w)));
  const begin = at > 200 ? text.lastIndexOf(" ", at - 100) + 1 : 0;
  return [begin > 0 && "… ", links(text.slice(begin, begin + 400)), begin + 400 < text.length && " …"].filter(Boolean).flat();
}
