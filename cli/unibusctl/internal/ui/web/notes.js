// Notifications and a sound for what calls the person, from rooms for which they have allowed it.
// unibusctl knows these rooms; the browser forgets its permission when this page ends.
import { el, trouble } from "./dom.js";
import { act } from "./call.js";

const rest = 5000; // shortest time between two notifications of a room
const open = new Map(), known = new Map(); // by room: its notification; the place of the last call, and when
let sound, may; // Notification.permission would wait for the browser each time
navigator.permissions?.query({ name: "notifications" }).then(status => may = status, () => {});

// heard shows what is new. It says nothing about a room that the person looks at.
export function heard(top, looksAt) {
  for (const r of top.rooms) {
    const before = known.get(r.room), c = r.called;
    if (!r.calls || !r.unread || !c) close(r.room);
    if (!before) { known.set(r.room, { place: c?.place ?? 0, at: 0 }); continue; } // the page has just begun
    if (!c || c.place <= before.place || Date.now() - before.at < rest) continue;
    before.place = c.place;
    if (!r.calls || !r.unread && !c.alarm || !document.hidden && document.hasFocus() && looksAt === r.room) continue;
    before.at = Date.now();
    notify(r, c);
  }
  for (const room of open.keys()) if (!top.rooms.some(r => r.room === room)) close(room);
}

function notify(r, c) {
  if (c.alarm) ring();
  if (window.Notification?.permission !== "granted") return;
  close(r.room);
  const n = r.encrypted ? new Notification("New message in " + r.room, { tag: r.room }) : new Notification(`${c.by ?? "Somebody"} in ${r.room}`, { body: c.says, tag: r.room });
  n.onclick = () => { window.focus(); location.hash = "#/rooms/" + r.room; n.close(); };
  open.set(r.room, n);
}

function close(room) { open.get(room)?.close(); open.delete(room); }
export function end() { for (const room of [...open.keys()]) close(room); }
addEventListener("pagehide", end);

// ring plays two tones. Browsers allow a sound after the first click in the page.
function ring() {
  sound ??= new AudioContext();
  if (sound.state === "suspended") sound.resume();
  for (const [i, tone] of [880, 660, 880].entries()) {
    const o = sound.createOscillator(), loud = sound.createGain(), at = sound.currentTime + i * .22;
    o.frequency.value = tone;
    loud.gain.setValueAtTime(.2, at);
    loud.gain.exponentialRampToValueAtTime(.001, at + .2);
    o.connect(loud).connect(sound.destination);
    o.start(at); o.stop(at + .2);
  }
}

// The browser wants a click for the permission and for the sound.
const permit = () => { sound ??= new AudioContext(); return window.Notification?.requestPermission(); };

// allow asks for that click where rooms may call since an earlier run. Without it they would seem
// to call, and be silent.
export function allow(top) {
  const asks = may?.state === "prompt" && top.rooms.some(r => r.calls);
  return el("aside", { id: "allow", "aria-label": "Notifications", hidden: !asks }, asks && ["Notifications need the browser's permission at each start.",
    el("button", { class: "btn add", onclick: permit }, "Allow notifications")]);
}

// bell is the switch of a room.
export function bell(r) {
  const refused = window.Notification?.permission === "denied";
  return el("button", { id: "bell", class: "btn add", "aria-pressed": String(!!r.calls), title: "A notification and a sound for new alerts, and for mentions of you", onclick: async e => {
    const box = e.target.parentNode;
    try {
      if (!r.calls) await permit();
      await act("calls", { room: r.room, on: !r.calls });
    } catch (fault) { box.append(trouble(fault)); }
  } }, !r.calls ? "Notify me" : refused ? "Sound only" : "Notifications on");
}
