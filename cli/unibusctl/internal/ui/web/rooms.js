// The rooms page: the list of rooms, and one of them with its messages, members and files.
import { $, el, put, lock, ask, field, trouble, sentence, when } from "./dom.js";
import { act } from "./call.js";
import { here } from "./here.js";
import * as said from "./said.js";
import { beside, silent } from "./beside.js";
import { bell } from "./notes.js";
import * as inspector from "./inspector.js";
import * as requests from "./requests.js";
import { writing, pending, begun } from "./write.js";

let topics; // the filter, if the address asks for the messages by topic
let drawn;  // which table the page has, if any
const table = () => {
  const grant = here.top.rooms.find(r => r.room === here.room);
  return grant && (topics !== undefined || grant.state) ? JSON.stringify([grant.room, grant.role, grant.topics, grant.state, topics]) : undefined;
};

export const forbidden = head => Boolean(head.home);

export function show(main, at, head) {
  const [id, view, ...filter] = at.split("/");
  topics = view === "topics" ? filter.join("/") : undefined;
  here.top = head;
  if (main.className !== "rooms") {
    main.className = "rooms";
    main.replaceChildren(el("nav", { id: "list", class: "side" }), el("section", { id: "talk", class: "talk" }), el("aside", { id: "about", class: "side" }));
  }
  delete main.dataset.about;
  if (id !== here.room || !$("#said, #inspector") && id) {
    here.room = id; here.about = here.presence = here.grant = undefined;
    talk();
    put(el("aside", { id: "about", class: "side" }));
  }
  list();
}

export function heard(e, head) {
  if (e.is === "top") { here.top = head; return list(); }
  if (e.is === "requests") { list(); return title(); }
  if (!here.room) return;
  if (e.is === "room") {
    here.about = e.data;
    if (e.data) beside();
    else put(el("aside", { id: "about", class: "side", "aria-label": "About " + here.room }, e.fault.code !== "not_found" && [el("h2", {}, "Members and files are unknown"), trouble(e.fault)]));
    title(); said.filesChanged(); put(el("div", { id: "silent" }, silent(e.data?.hooks ?? [])));
  }
  if (e.is === "presence") { here.presence = e.data ?? { members: {}, silent: [], failed: true }; if (here.about) beside(); }
  if (e.is === "inspection") inspector.heard(e);
  if (e.is === "said") e.data ? (said.heard(e.data), begun(e.data.draft)) : e.fault.code === "not_found" ? $("#said article, #note:not(:empty), .undecryptable") && talk() : said.note(trouble(e.fault));
}

// -- All rooms --

let sought = ""; // part of the names that are listed
let unaccepted;  // the room whose invitation could not be accepted, and why
const manyRooms = 12;

function list() {
  const main = $("#main"), { room, top } = here;
  main.dataset.show = room || !top.rooms.length && !top.invited.length && !requests.pending.list.length ? "talk" : "list";
  if (!room && top.rooms.length && matchMedia("(min-width: 761px)").matches) {
    return location.replace("#/rooms/" + (top.rooms.find(r => r.unread) ?? top.rooms[0]).room);
  }
  const rooms = top.rooms.filter(r => r.room.includes(sought.trim().toLowerCase()));
  // Beside a busy room only a number changes, ten times a second, and there may be 500 rooms.
  const shape = JSON.stringify([room, sought, top.me, top.inspects, top.invited, unaccepted, requests.pending, top.rooms.length, rooms.map(r => [r.room, r.encrypted, news(r)])]);
  if ($("#list").shape !== shape) put(all(rooms)).shape = shape;
  for (const r of rooms) if (document.getElementById("room-" + r.room)?.dataset.unread != r.unread) put(entry(r));
  const now = top.rooms.find(r => r.room === room), { grant } = here;
  here.grant = now;
  if (table() !== drawn) talk();
  const rights = g => JSON.stringify([g?.role, g?.topics]);
  if (rights(now) !== rights(grant)) { writing(); if ($("#said")) said.roleChanged(); if (here.about) beside(); }
  else if (!now && !$("#writing > *")) writing();
  if (now?.calls !== grant?.calls || !!now !== !!grant) title();
  if (!room) talk();
}

const news = r => r.unread > 0 && r.room !== here.room;
const entry = r => el("li", { id: "room-" + r.room, data: { unread: r.unread } }, el("a", { class: r.unread ? "new" : "", href: "#/rooms/" + r.room, "aria-current": r.room === here.room && "page", data: { row: "" } },
  el("span", {}, r.room, r.encrypted && [" ", lock()]), r.unread > 0 && el("span", { class: "count", "aria-label": r.unread + " unread" }, r.unread > 99999 ? "99,999+" : r.unread)));

function all(rooms) {
  const { top } = here;
  const group = (title, rooms) => rooms.length ? [el("h2", {}, title), el("ul", {}, rooms.map(entry))] : [];
  const asked = top.invited.map(i => el("li", { class: "asked" }, el("span", {}, el("b", {}, i.room), el("small", {}, " from ", el("bdi", {}, i.by_handle))),
    el("span", { class: "row" }, el("button", { id: "accept-" + i.room, class: "btn", onclick: e => accept(e, i) }, "Accept"), el("button", { id: "decline-" + i.room, class: "btn add", onclick: () => decline(i) }, "Decline")),
    unaccepted?.room === i.room && trouble(unaccepted.fault)));
  return el("nav", { id: "list", class: "side", "aria-label": "Rooms" },
    !here.room && el("h1", { class: "sr" }, "Rooms"),
    top.rooms.length > manyRooms && el("input", { id: "seek", type: "search", placeholder: "Find a room", "aria-label": "Find a room", autocomplete: "off", value: sought, oninput: e => { sought = e.target.value; list(); } }),
    asked.length ? [el("h2", {}, "Invitations"), el("ul", {}, asked)] : [],
    requests.requestList(),
    group("Unread", rooms.filter(news)), group(rooms.some(news) ? "Read" : "Rooms", rooms.filter(r => !news(r))),
    !rooms.length && sought && el("p", { class: "soft" }, "No room has that name."),
    top.me && top.rooms.length > 0 && el("button", { id: "make", class: "btn add", onclick: make }, "Create a room"),
    top.me && top.rooms.length > 0 && requests.requestButton("request", "Request access"),
    top.me && !top.rooms.length && el("div", { class: "narrow-only" }, el("button", { class: "btn add", onclick: make }, "Create a room"), requests.requestButton("request-first", "Request access")),
    top.inspects && el("button", { id: "all-rooms", class: "btn add", onclick: () => location.assign("#/directory") }, "All rooms"));
}

async function accept(e, i) {
  e.target.disabled = true;
  unaccepted = undefined;
  try {
    await act("accept", { room: i.room, encrypted: i.encrypted });
    location.hash = "#/rooms/" + i.room;
  } catch (fault) {
    e.target.disabled = false;
    unaccepted = { room: i.room, fault };
    if ($("#list")) list();
  }
}

function decline(i) {
  ask({ title: `Decline the invitation to ${i.room}?`, text: "To join later, you need a new invitation.", yes: "Decline", keep: "Keep", bad: true, act: async () => { await act("remove", { room: i.room, user: here.top.nkey }); } });
}

function make() {
  const keep = el("input", { type: "checkbox", name: "durable", checked: true }), seal = el("input", { type: "checkbox", name: "encrypted" });
  ask({
    title: "Create a room", yes: "Create room", text: "Only members can read a room. You can't change its name or its encryption later.",
    fields: [field("Name", el("input", { name: "room", required: true, placeholder: "ops", autocomplete: "off" })),
      el("label", {}, keep, " Store messages (durable)"), el("label", {}, seal, " End-to-end encryption: the servers cannot read it")],
    act: async form => {
      const id = form.elements.room.value.trim();
      await act("make", { room: id, durable: keep.checked, encrypted: seal.checked });
      location.hash = "#/rooms/" + id;
    },
  });
}

// -- Messages --

function talk() {
  const { room, top } = here;
  if (drawn = table()) {
    const typing = document.activeElement?.id === "topic-filter";
    $("#talk").replaceWith(el("section", { id: "talk", class: "talk", "aria-label": "Room " + room }, el("header", { id: "title" }), inspector.begin(top.rooms.find(r => r.room === room), topics ?? "")));
    if (typing) $("#topic-filter").focus();
    return title();
  }
  if (!room) {
    put(el("section", { id: "talk", class: "talk" }, el("div", { class: "empty" },
      !top.me ? [el("h1", {}, top.why ? "Your room list is not available." : "Loading your rooms…"), top.why && el("p", {}, sentence(top.why))] : top.rooms.length ? el("p", { class: "soft" }, "Choose a room.") :
        [el("h1", {}, "You are in no room yet."), el("p", {}, "People and programs talk in rooms, and only members can read them. Create a room, or request access to one:"),
          el("div", { class: "row" }, el("button", { id: "make", class: "btn main", onclick: make }, "Create a room"), requests.requestButton("request", "Request access"))])));
    return;
  }
  put(el("section", { id: "talk", class: "talk", "aria-label": "Room " + room },
    el("header", { id: "title" }),
    said.begin(),
    el("div", { id: "silent" }), el("div", { id: "writing", class: "write" })));
  pending();
  title();
  writing();
}

function title() {
  const { room, about } = here;
  if (!room) return;
  const asking = requests.pending.list.filter(r => r.room === room).length, invited = about?.invited.length;
  const shifts = about?.members.filter(m => m.expires_at && !m.machine).map(m => `${m.handle} is a member until ${when(m.expires_at)}`) ?? [];
  put(el("header", { id: "title" }, el("a", { class: "back", href: "#/rooms", "aria-label": "All rooms", onclick: back }, "‹ Rooms"),
    el("h1", {}, room, (about ?? here.grant)?.encrypted && [" ", lock()]), el("span", { class: "soft about" }, el("bdi", {}, about?.description || (about?.encrypted ? "Only its members can read this. The servers cannot." : about && !about.durable ? "Stores nothing: you get the messages that are sent while you are here." : shifts.join(", ")))),
    here.grant && !here.grant.state && el("a", { id: "view", href: `#/rooms/${room}${drawn ? "" : "/topics"}` }, drawn ? "Chat" : "Topics"),
    here.grant && bell(here.grant), (about || here.grant) && el("button", { id: "who", class: "btn add more", onclick: () => $("#main").toggleAttribute("data-about") }, about ? about.members.length + (about.members.length === 1 ? " member" : " members") : "Members"),
    (asking > 0 || invited > 0) && el("p", { id: "waiting", class: "soft" }, // a narrow screen hides both lists
      asking > 0 && el("a", { href: "#/rooms" }, asking + (asking === 1 ? " access request" : " access requests")),
      invited > 0 && el("button", { class: "link", onclick: () => $("#main").toggleAttribute("data-about") }, invited + " invited"))));
}
// On a narrow screen the list of rooms is a view of its own.
function back(e) { if (matchMedia("(min-width: 761px)").matches) e.preventDefault(); }
