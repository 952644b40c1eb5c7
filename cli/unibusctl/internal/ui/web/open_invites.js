// The invites that can still be used, and the dialog that withdraws one.
import { lasts, when } from "./dom.js";
import { act } from "./call.js";
import { ask, dangerButton, el, foreign, showList, soft } from "./parts.js";
import { remark, showRights } from "./rights.js";

/** @import {Column, Top} from "./parts.js" */
/** @import {Rights} from "./rights.js" */
/**
 * @typedef {{id: string, state: string, handle?: string, role: string, rooms: {room: string}[], uses?: number, expires_at: string,
 *   reusable?: {handles: string, max_uses: number, expire_absent_seconds?: number},
 *   grants: {app_account: string, rights: Rights}[] | null, access_seconds?: number,
 *   access_until?: string, creator?: string, taken_over_from?: string, withdrawal: string}} OpenInvite see inviteRow in fleets.go
 */

/** @param {{id?: string, withdrawal?: string}} invite @param {string} name whom the invite is for */
export const withdrawButton = ({ id, withdrawal }, name) => dangerButton("withdraw-" + id, "Withdraw", () => ask({
  title: `Withdraw the invite for ${name}?`, text: withdrawal, yes: "Withdraw", keep: "Keep", bad: true,
  act: async () => { await act("withdraw", { id }); },
}));

/** @param {OpenInvite} invite */
const inviteeOf = invite => invite.reusable?.handles ?? (invite.handle || "any name");

/** @param {OpenInvite} invite */
function describeAccessEnd({ access_seconds: seconds, access_until: end, reusable }) {
  if (seconds) return `Their access expires ${lasts(1000 * seconds)} after they join.`;
  if (end) return `Their access expires ${when(end)}.`;
  const absence = reusable?.expire_absent_seconds;
  return absence ? `A host's access expires when it has been offline for ${lasts(1000 * absence)}.` : "Their access has no expiry.";
}

/** @param {OpenInvite} invite */
const describeCreator = ({ creator, taken_over_from: former }) => creator ? `${former ? "Taken over" : "Created"} by ${creator}. ` : "";

/** @param {OpenInvite} invite */
function describeInvite(invite) {
  const { reusable, uses = 0, role, rooms } = invite;
  const name = inviteeOf(invite) + (reusable ? ` (${uses} of ${reusable.max_uses} uses)` : "");
  return [foreign(name), el("small", {}, role !== "member" && " as " + role, rooms.length > 0 && " into " + rooms.map(r => r.room).join(", ")),
    invite.grants?.map(g => el("div", {}, "account " + g.app_account, " ", showRights(g.rights))),
    " ", remark(describeCreator(invite) + describeAccessEnd(invite))];
}

/** @param {OpenInvite} invite */
const describeState = ({ state, uses, expires_at: end }) => state === "open" ? soft(`${uses ? "" : "not used yet, "}valid until ${when(end)}`) : foreign(state);

/** @param {OpenInvite[]} invites @param {Top} top */
export function showOpenInvites(invites, top) {
  /** @type {Column<OpenInvite>[]} */
  const columns = [
    { title: "For", class: "text", sort: inviteeOf, cell: describeInvite },
    { title: "State", class: "text", sort: i => Date.parse(i.expires_at), cell: describeState },
  ];
  if (top.admin) columns.push({ title: "", class: "acts", cell: i => withdrawButton(i, inviteeOf(i)) });
  showList({ id: "open-invites", title: "Invites", rows: invites, columns, words: i => `${inviteeOf(i)} ${i.creator ?? ""}`, empty: "None is open." });
}
