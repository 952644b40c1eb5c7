// Ending or keeping the secrets that a user without access still knows.
import { doubt, sentence, trouble } from "./dom.js";
import { act } from "./call.js";
import { ask, button, dangerButton, el, foreign, plural, silentNodes } from "./parts.js";

/** @import {Connection} from "./connections.js" */
/** @typedef {{action: string, connections: Connection[] | null}} Secret see secretInUse in secrets.go */

const maxListedConnections = 5;

/** @param {Secret} secret */
const showSecret = ({ action, connections }) => el("li", {},
  foreign(sentence(action + (connections ? ", and close " + plural(connections.length, "connection") : ""))),
  connections?.slice(0, maxListedConnections).map(c => el("div", { class: "soft" }, foreign(`${c.name || "a client"} from ${c.address}`))));

/** Returns an element that shows what ending the secrets would do, as soon as that is known. @param {string} user */
function previewEnd(user) {
  const box = el("div", { "aria-live": "polite" }, el("p", { class: "soft checking" }, "Checking which connections use them…"));
  act("preview-end-secrets", { user }).then(
    (/** @type {{secrets: Secret[], missing: string[]}} */ preview) => box.replaceChildren(el("div", {},
      el("ul", {}, preview.secrets.map(showSecret)), silentNodes(preview.missing, "its connections are not listed"))),
    fault => box.replaceChildren(trouble(fault)));
  return box;
}

/** @param {string} action @param {string} user @param {() => void} onDone */
const decide = (action, user, onDone) => async (/** @type {unknown} */ _, /** @type {HTMLElement} */ out) => {
  const warning = doubt(await act(action, { user }));
  onDone();
  if (warning) out.replaceChildren(warning);
  return Boolean(warning);
};

/**
 * Returns the buttons that end or keep the secrets that a user knows.
 * @param {{handle: string, nkey: string}} user
 * @param {boolean} isUndecided some of the secrets haven't been kept
 * @param {() => void} [onDone]
 */
export function secretButtons({ handle, nkey }, isUndecided, onDone = () => {}) {
  const end = () => ask({
    title: `End the secrets that ${handle} knows?`, text: "The applications that use them stop working until you give them new ones.",
    fields: [previewEnd(nkey)], yes: "End them", bad: true, act: decide("end-secrets", nkey, onDone),
  });
  const keep = () => ask({
    title: `Keep the secrets that ${handle} knows?`, text: `${handle} can still use them, and unibus stops warning about them.`,
    yes: "Keep them", bad: true, act: decide("keep-secrets", nkey, onDone),
  });
  return el("div", { class: "row" }, dangerButton("end-secrets", "End these secrets", end), isUndecided && button("keep-secrets", "Keep them", keep, "small"));
}
