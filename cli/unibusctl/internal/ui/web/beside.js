// Members, hooks and files of the room that is shown.
import { el, put, cmd, ask, field, choice, hooks, doubt, suggest, sentence, when } from "./dom.js";
import { act } from "./call.js";
import { usernameSuggestions } from "./grant.js";
import { describeRenewal, revealHookSecret } from "./webhooks.js";
import { here } from "./here.js";
import { memberLists } from "./members.js";
import { afterAdding, previewMembership, removalWarnings } from "./membership.js";
import { describeTopics, readTopics, topicFields } from "./topics.js";
import { fileList } from "./files.js";
import { fixedPreview } from "./preview.js";

const does = { reader: "reader", writer: "writer", owner: "owner" };
const right = m => el("small", {}, does[m.role], m.topics && ", some topics", m.expires_at && ` until ${when(m.expires_at)}`,
  m.user_status === "suspended" ? ", suspended" : m.user_expired && ", expired",
  m.key_given && Date.now() - new Date(m.key_given.at) < 6048e5 && el("b", { class: "given" }, ` ${m.key_given.by_handle || (m.key_given.by === "sso" ? "single sign-on" : "an operator")} replaced their key, ${when(m.key_given.at)}: ask them`));

// A hook that has expired is missed where its messages would be.
const expired = h => h.expires_at && new Date(h.expires_at) < Date.now();
export const silent = hooks => hooks.filter(expired).map(h => el("div", { class: "fault" }, el("p", {}, `The hook ${h.name} has expired: it has been unusable since ${when(h.expires_at)}.`), cmd(`unibusctl hook renew ${h.room} ${h.name} --expires 365d`)));

export function beside() {
  const { about, room, top } = here;
  const owns = about.members.some(m => m.nkey === top.nkey && m.role === "owner"), may = owns || top.admin;
  const limits = about.members.find(m => m.nkey === top.nkey)?.topics;
  const lists = memberLists({ members: about.members, presence: here.presence }, (m, presence) => (may || m.nkey === top.nkey) ?
    el("button", { id: "in-" + m.nkey, class: "btn add member", onclick: () => member(m, may) }, el("bdi", {}, m.handle), right(m), presence) : el("span", {}, el("bdi", {}, m.handle), right(m)), beside);
  put(el("aside", { id: "about", class: "side", "aria-label": "About " + room },
    el("h2", {}, "Members"),
    lists.people,
    may && el("button", { id: "add", class: "btn add", onclick: add }, "Add a member"),
    about.invited.length > 0 && [el("h2", {}, "Invited"), el("ul", { id: "invited" }, about.invited.map(m => el("li", { class: "asked" }, el("span", {}, el("bdi", {}, m.handle), right(m)),
      el("span", { class: "row" }, el("button", { id: "withdraw-" + m.nkey, class: "btn", onclick: () => withdraw(m) }, "Withdraw"))))),
      about.encrypted && el("p", { class: "soft" }, "They can't read what is sent before they accept, unless an owner shares the earlier keys.")],
    about.files && about.encrypted && [el("h2", {}, "Room fingerprint"), about.say ? el("p", {}, sentence(about.say)) : about.keyed ?
      el("p", {}, "Compare it with other members by voice: ", el("b", { class: "num" }, about.number)) : el("p", {}, "You will get the room's key as soon as an owner is online."),
    about.appointed?.length > 0 && el("div", { class: "fault", role: "alert" }, about.appointed.map(a => el("p", {}, el("bdi", {}, a.admin), " has appointed ", el("bdi", {}, a.owner), ` as an owner, ${when(a.at)}. They can read all messages sent since then.`)),
      el("p", {}, "Ask them why. If this was intended, run:"), cmd(about.verify))],
    about.files && about.durable && !about.encrypted && (may || about.hooks.length > 0) && [el("h2", {}, "Webhooks"),
      el("ul", {}, about.hooks.map(h => el("li", {}, may ? el("button", { id: "hook-" + h.name, class: "btn add", onclick: () => hook(h) }, h.name, reads(h), oldSecret(h), expired(h) && el("small", {}, el("b", {}, "expired"))) : el("span", {}, h.name, reads(h), oldSecret(h), expired(h) && el("small", {}, el("b", {}, "expired")))))),
      may && el("button", { id: "new-hook", class: "btn add", onclick: () => hook() }, "Add a webhook")],
    limits ? [el("h2", {}, "Your topics"), el("p", { class: "soft" }, `You ${describeTopics(limits)}.`)] : about.files && [el("h2", {}, "Files"), fileList(about.files, beside)],
    lists.machines));
}

const reads = h => h.reads && el("small", {}, h.stopped ? " read token, stopped: a user who knew its secret has left" : " read token");

// oldSecret says when the secret that the last renewal has replaced stops working.
const oldSecret = h => h.secrets?.[1]?.until && el("small", {}, " old secret ends " + when(h.secrets[1].until));

// hook creates a hook, or changes h if it is given. The secret is shown once.
function hook(h) {
  const { room } = here;
  const what = choice("what", { renew: "make a new secret", unhook: "revoke the hook" }, "renew");
  const box = ask({
    title: h ? `${h.name}, a hook of ${room}` : "Add a webhook to " + room, yes: h ? "Change" : "Add",
    text: h ? describeRenewal(h) + " If you revoke the hook, all its secrets stop working immediately and permanently." : "A webhook lets an application publish to this room over HTTP. It grants no other access.",
    fields: [h ? field("Change", what) : field("Name", el("input", { name: "name", required: true, autocomplete: "off" }))],
    act: async (form, out) => {
      const made = await act(h ? what.value : "hook", { room, name: h?.name ?? form.elements.name.value.trim() });
      if (made.url) return revealHookSecret(form, out, made);
      const warning = doubt(made);
      if (warning) { out.replaceChildren(warning); return true; }
    },
  });
  what.addEventListener("input", () => nameButton(box, what.value === "unhook" ? "Revoke" : "Change", what.value === "unhook"));
}

// ends asks when a role ends, in hours from now. For a role that has an end already, the
// default is "", which keeps that end. now describes it.
const ends = now => field("Expires", choice("for", { 0: "never", 8: "in 8 hours", 24: "in 24 hours", ...(now && { "": now + ", as now" }) }, now ? "" : "0"));

function add() {
  const { room, top } = here;
  const name = el("input", { name: "user", required: true, autocomplete: "off" });
  const user = top.inspects ? [name, usernameSuggestions(name)] : suggest(name, act("people").catch(() => []));
  const request = form => ({ room, is_new: true, user: form.elements.user.value.trim(), role: form.elements.role.value, for: +form.elements.for.value, ...readTopics(form) });
  const box = ask({
    title: "Add a member to " + room, yes: "Add",
    text: `${top.admin ? "" : "They get an invitation first. "}${here.about.encrypted ? "They can read only what is sent after they join. " : here.about.durable ? "They can also read what the room has already stored. " : ""}A former member keeps the limits on their topics, unless you set others.`,
    fields: [field("Name", user), field("Role", choice("role", { reader: "reader", writer: "writer", owner: "owner" }, "writer")), ends(), ...(here.about.encrypted ? [] : topicFields())],
    act: async (form, out) => {
      const left = afterAdding(await act("add", request(form)));
      if (left.length) { out.replaceChildren(...left); return true; }
    },
  });
  previewMembership(box, request);
}

// remove returns true if the dialog must stay open, because a node has not confirmed the removal.
async function remove(room, m, out) {
  const warning = doubt(await act("remove", { room, user: m.nkey }));
  if (warning) out.replaceChildren(warning);
  return !!warning;
}

// nameButton makes the button of a dialog say what the current choice does.
function nameButton(box, label, bad) {
  const go = box.querySelector(".main");
  if (!go) return;
  go.textContent = label;
  go.classList.toggle("bad", bad);
}

function withdraw(m) {
  const { room } = here;
  ask({ title: `Withdraw the invitation of ${m.handle}?`, text: "They can no longer accept it. If they have just done so, they are removed from the room.", yes: "Withdraw", keep: "Keep", bad: true, act: (_, out) => remove(room, m, out) });
}

function member(m, may) {
  const { room, top } = here;
  const self = m.nkey === top.nkey;
  if (self) return ask({ title: `Leave ${room}?`, text: "Only an owner or an admin can bring you back.", fields: [fixedPreview(() => removalWarnings(room, m.nkey))], yes: "Leave", keep: "Stay", bad: true, act: async (_, out) => await remove(room, m, out) || location.assign("#/rooms") });
  const how = choice("role", { reader: "reader", writer: "writer", owner: "owner", "": "none: remove from the room" }, m.role);
  const end = m.expires_at ? when(m.expires_at) : m.by_group ? "with their group" : "";
  const request = form => {
    const hours = form.elements.for.value, ranks = Object.keys(does);
    // only a role above the permanent one can have an end
    const until = hours === "" && ranks.indexOf(how.value) > ranks.indexOf(m.afterwards) ? m.expires_at : undefined;
    return { room, user: m.nkey, role: how.value, for: +hours, until, permanent: hours === "0" && !!end, ...readTopics(form, m.topics) };
  };
  const box = ask({
    title: `${m.handle} in ${room}`, yes: "Change",
    text: m.by_group && "They have access through a single sign-on group. To give them another role, choose when it expires.",
    fields: [field("Role", how), ends(end), ...(here.about.encrypted ? [] : topicFields(m.topics))],
    act: async (form, out) => {
      const change = await (how.value ? act("add", request(form)) : act("remove", { room, user: m.nkey }));
      const left = [hooks(change), doubt(change)].filter(Boolean);
      if (left.length) { out.replaceChildren(...left); return true; }
    },
  });
  how.addEventListener("input", () => nameButton(box, how.value ? "Change" : "Remove", !how.value));
  previewMembership(box, request);
}
