// The connections that a revocation or rotation would close.
import { act } from "./call.js";
import { describeClient } from "./connections.js";
import { count, el, plural } from "./parts.js";
import { pinnedWarning, side } from "./preview.js";

/** @import {Connection, Connections} from "./connections.js" */

const maxListed = 5;

/**
 * Returns the part of a preview that lists a user's open connections. It warns if there are any, or may be.
 * @param {{nkey: string, app_account?: string}} login the user, and the account if any
 * @param {string} effect completes the sentence "2 open connections …"
 * @param {(c: Connection) => boolean} [isAffected]
 */
export async function describeUse({ nkey: user, app_account: account }, effect, isAffected = () => true) {
  /** @type {Connections} */
  const { connections, missing } = await act("open-connections", { user, account });
  const open = connections.filter(isAffected);
  const none = missing.length ? "None on the nodes that answered." : "None at the moment.";
  return [
    open.length > 0 && pinnedWarning(`${plural(open.length, "open connection")} ${effect}.`),
    missing.length > 0 && pinnedWarning(`${missing.join(" and ")} did not answer, so the connections there are unknown.`),
    side("Open connections", open.length ? open.slice(0, maxListed).map(c => el("p", {}, describeClient(c))) : el("p", {}, none),
      open.length > maxListed && el("p", { class: "soft" }, `And ${count(open.length - maxListed)} more.`)),
  ];
}
