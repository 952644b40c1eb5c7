// The people page. Admins see all users, and who is connected. Others see their own
// access.
import { $, el, put, cmd, lock, ask, trouble, sentence, when, size } from "./dom.js";
import { act } from "./call.js";
import { consequences, ownersIn, previewLoss } from "./consequences.js";
import * as diagnosis from "./diagnosis.js";
import { inviteButton } from "./invite.js";
import { showOpenInvites } from "./open_invites.js";
import { hiddenSection, showList, userTabs } from "./parts.js";
import { editUser } from "./roles.js";
import { secretButtons } from "./secrets.js";
import { describeTopics } from "./topics.js";
import { hookSummary, lossOfAccess, secretsSection, titleOf, userFacts } from "./user.js";
import { countUsers, nameOf, showUsers } from "./users.js";
import { hookRevocation } from "./webhooks.js";

let top, all, activity, one = "", detail, missing;
let proof; // the last change: what was done to whom, and its result

export function show(main, who, head) {
  top = head;
  if (!main.classList.contains("people")) {
    main.className = "page people";
    main.replaceChildren(...["tabs", "verdict", "user-filters", "users", "open-invites", "person", "secrets", "diagnosis"].map(hiddenSection));
    if (proof?.fault || proof?.change?.verified) proof = undefined; // others may have changed the user since
  }
  one = who;
  if (proof?.who !== who) proof = undefined;
  all = activity = detail = missing = undefined;
  withoutList("Loading…", el("p", { class: "soft" }, "Reading the current list."));
  diagnosis.reset();
  person();
}

export function heard(e, head) {
  top = head;
  if (e.is === "top" && proof?.change && again(proof.what) && !proof.change.verified && !proof.again && top.dots.every(d => d === "ok" || d === "leads")) {
    proof.again = true; // all nodes answer again, so repeating the change proves the rest
    run(proof.what, proof.who, proof.key);
  }
  if (e.is === "people") (all = e.data) ? (users(), person()) : unknown(e.fault);
  if (e.is === "activity") { activity = e; if (all) users(); }
  if (e.is === "person") { detail = e.data; missing = e.fault; person(); }
  if (e.is === "diagnosis") { diagnosis.heard(e, top); if (one && top.inspects) verdict(); }
  if (e.is === "mine") mine(e.data, e.fault);
}

const unknown = fault => withoutList("The user list is not available.", trouble(fault));

function withoutList(headline, instead) {
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, headline)));
  put(el("section", { id: "users", class: "part" }, instead));
  for (const id of ["user-filters", "open-invites", "person"]) put(hiddenSection(id));
}

// -- For admins --

function users() {
  put(userTabs("people"));
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, countUsers(all.users, activity?.data)), top.admin && inviteButton(top)));
  showUsers(all.users, activity);
  showOpenInvites(all.invites, top);
}

function person() {
  const d = detail;
  const box = el("aside", { id: "person", class: "person", "aria-label": d ? titleOf(d) : one, hidden: !one, data: one ? { open: "", ...(d?.hook && { hook: "" }) } : {} });
  if (one) {
    if (top.inspects) put(userTabs("people"));
    verdict();
    box.append(el("a", { class: "back", href: "#/people" }, "‹ Users"), el("header", {}, el("h2", {}, d ? nameOf(d) : el("bdi", {}, one))));
  }
  if (missing && !proof) box.append(trouble(missing));
  if (d && !proof) box.append(userFacts(d));
  if (proof) box.append(proven());
  else if (top.admin && d && d.status !== "revoked") box.append(el("div", { id: "acts", class: "row" },
    !d.hook && el("button", { id: "edit-user", class: "btn", onclick: () => editUser(detail) }, "Edit cluster role or login expiry"),
    d.nkey !== top.nkey && [d.status === "suspended" ? el("button", { id: "resume", class: "btn", onclick: () => run("resume", one, detail.nkey) }, "Resume") : !d.hook && el("button", { id: "suspend", class: "btn", onclick: suspend }, "Suspend"),
      el("button", { id: "revoke", class: "btn bad", onclick: revoke }, "Revoke")]));
  put(box);
  put(secretsSection(proof ? undefined : d, top.admin));
}

function verdict() {
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, detail?.hook ? hookSummary(detail) : diagnosis.summary(detail?.handle ?? one, detail && lossOfAccess(detail)))));
}

function suspend() {
  const who = one, key = detail.nkey;
  ask({
    title: `Suspend ${titleOf(detail)}?`, text: "This closes their connections, and blocks them until you resume them. Their login tokens, read tokens and open invites end permanently, and resuming doesn't bring those back.",
    fields: [previewLoss(act("preview-suspend", { user: key }))],
    yes: "Suspend " + titleOf(detail), bad: true, act: async () => { run("suspend", who, key); },
  });
}

function revoke() {
  const who = one, key = detail.nkey, name = titleOf(detail);
  ask({
    title: `Revoke ${name} permanently?`, keep: "Keep", bad: true, act: async () => { run("revoke", who, key); },
    ...(detail.hook ? { text: hookRevocation, yes: "Revoke" } : {
      text: "This closes their connections and ends all their access, including their tokens and open invites. You can't resume them afterwards, but you can replace, end or keep any secrets that they know.",
      fields: [previewLoss(act("preview", { user: key }))], yes: "Revoke " + name,
    }),
  });
}

// -- The proof of a change: each node is filled in when it has confirmed --

const doing = { revoke: "Revoking", suspend: "Suspending", resume: "Resuming" }, done = { revoke: "is revoked", suspend: "is suspended", resume: "is active again" };

// Only a revoke is repeated automatically. Another admin may have resumed a suspended
// user in the meantime.
const again = what => what === "revoke";

// run identifies the user by key, because their handle may belong to a new key by the
// time the change is repeated.
async function run(what, who, key) {
  const mine = proof = { what, who, key, again: proof?.again, far: {} };
  person();
  if (what === "revoke") follow(mine);
  try { mine.change = await act(what, { user: key }); } catch (fault) { mine.fault = fault; }
  if (proof === mine) person();
}

// follow shows the progress on each node while the proof waits for a silent one. Most
// proofs are complete before its first request.
function follow(mine) {
  const waits = () => proof === mine && !mine.change && !mine.fault;
  for (const node of top.names) (async () => {
    while (await new Promise(done => setTimeout(done, 250)), waits() && mine.far[node] !== "done") {
      mine.far[node] = (await act("left", { user: mine.key, node }).catch(() => ({}))).is;
      if (waits()) person();
    }
  })();
}

function proven() {
  const { what, who, key, change: c, fault, far } = proof;
  if (fault) return el("div", { id: "acts", role: "status" }, trouble(fault), el("button", { class: "btn", onclick: () => { proof = undefined; person(); } }, "Back"));
  const silent = new Set(c ? c.unproven : top.names.filter(n => far[n] === "down")), sure = c?.verified;
  const stations = top.names.map(n => {
    const is = silent.has(n) ? "down" : c ? "done" : far[n] ?? "wait";
    return el("div", { class: "node", data: { is } }, el("b", { class: "disc" }, n), el("p", { class: "is" }, el("b", {}, { wait: "waiting", down: "unreachable", done: "confirmed" }[is])));
  });
  const steps = c ? [["Stored", "revision " + c.revision], ["Services confirmed", `${c.holders - (c.expired?.length ?? 0)} of ${c.holders}`], c.servers && ["Servers without open connections", c.servers], c.servers && ["Connections closed", c.closed]].filter(Boolean) : [["Stored", Object.values(far).includes("done") ? "yes" : "…"], ["Services confirmed", "…"]];
  const state = sure ? `Confirmed on all nodes in ${c.elapsed_ms} ms.` :
    !c && silent.size ? "A node that does not answer may use the old permissions for up to 10 s." :
    !c ? "Every auth service gets the change" + (what === "resume" ? "." : ", and closes the user's connections.") :
    what === "resume" ? "" : "Connections to nodes that have not confirmed the change may still be open." + (again(what) ? " This page will check again when all nodes are reachable." : "");
  const knowsSecrets = what === "revoke" && c?.undecided > 0, isLockedOut = what === "resume" && c?.notes?.length > 0;
  const name = detail?.nkey === key ? titleOf(detail) : who, subject = detail?.hook ? sentence(name).slice(0, -1) : name;
  const out = el("div", { id: "acts", role: "status" }, el("h2", {}, !c ? `${doing[what]} ${name}` : `${subject} ${isLockedOut ? "is resumed" : done[what]}${sure ? (knowsSecrets ? ", but knows secrets that still work." : isLockedOut ? ", but may still be locked out." : ".") : silent.size ? `, but ${[...silent].join(" and ")} ${silent.size > 1 ? "are" : "is"} unreachable.` : ", but not every service has confirmed it."}`),
    el("p", {}, state),
    c?.kept && el("p", {}, "An admin replaced their key, which is not revoked."),
    knowsSecrets && secretButtons({ handle: who, nkey: key }, true, () => { proof = undefined; person(); }),
    consequences(c?.notes),
    el("div", { class: "bus proof" }, stations), el("ul", { class: "steps" }, steps.map(([what, how]) => el("li", {}, el("span", {}, what), el("span", {}, how)))),
    c && el("div", { class: "row" }, !sure && el("button", { class: "btn", onclick: () => run(what, who, key) }, "Retry"), el("button", { id: "back", class: "btn", onclick: () => { proof = undefined; person(); } }, ownersIn(c.notes).length ? "Show what is left to replace" : "Done")));
  $(".proof", out).style.setProperty("--stations", top.names.length || 1);
  return out;
}

// -- For everybody else --

const may = { reader: "reader", writer: "writer", owner: "owner" };

function mine(d, fault) {
  if (!d) return unknown(fault);
  put(el("header", { id: "verdict", class: "verdict" }, el("h1", {}, d.say)));
  for (const id of ["user-filters", "open-invites"]) put(hiddenSection(id)); // an admin may just have been demoted
  const others = r => (w => !w ? "not loaded" : w.slice(0, 12).join(", ") + (w.length > 12 ? `, ${w.length - 12} more` : "") || "nobody")(d.with[r.room]);
  if (d.home) put(el("section", { id: "users", class: "part" }, el("p", {}, "Its owners manage your access. You can't use other accounts, or rooms.")));
  else showList({
    id: "users", title: "Your rooms", rows: d.rooms, words: r => r.room, empty: ["An owner of a room can add you, by the name ", el("b", {}, d.handle), "."],
    columns: [
      { title: "Room", sort: r => r.room, cell: r => [el("a", { href: "#/rooms/" + r.room, data: { row: "" } }, r.room), r.encrypted && [" ", lock()]] },
      { title: "Role", class: "text", sort: r => r.role, cell: r => [may[r.role], r.topics && ", " + describeTopics(r.topics), d.until[r.room] && ` until ${when(d.until[r.room])}`] },
      { title: "Other members", class: "text", cell: r => el("bdi", {}, others(r)) },
    ],
  });
  const row = (title, ...what) => el("div", {}, el("dt", {}, title), el("dd", {}, what));
  const share = (s, of) => `${of(s.used)}` + (s.limit ? ` of ${of(s.limit)}` : "");
  put(el("aside", { id: "person", class: "person" }, el("h2", {}, el("bdi", {}, d.handle), ", you"), el("dl", {}, row("Access", d.expires_at ? "expires " + when(d.expires_at) : "never expires"), row("Key", "on this machine only"),
    !d.home && [row("Rooms created", share(d.budget.rooms, String)), row("Files", share(d.budget.stored_bytes, size))]), el("p", {}, d.home ? "A new key, with the same access:" : "A new key, with the same rooms:"), d.rekey.map(cmd)));
}
