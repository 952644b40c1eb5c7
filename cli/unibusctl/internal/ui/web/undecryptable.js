// The notices that stand in a conversation where messages can't be decrypted.
import { cmd } from "./dom.js";
import { el } from "./parts.js";

/** @param {string} room @param {string} me */
const notice = (room, me) => el("div", { class: "undecryptable" },
  el("p", {}, el("b", {}, "Messages that you can't decrypt are left out here."), " If they are from before you joined, ask an owner of the room to run:"),
  cmd(`unibusctl room grant ${room} ${me}`));

/**
 * Puts one notice at each run of such messages that is within the loaded part of the conversation.
 * @param {Set<number>} sequences
 * @param {{messages: {seq: number, nodes: Element[]}[], hasOlder: boolean, hasNewer: boolean, end: Element}} view
 * @param {{room: string, me: string}} reader
 */
export function placeUndecryptable(sequences, { messages, hasOlder, hasNewer, end }, { room, me }) {
  const stale = new Set(document.querySelectorAll("#said .undecryptable"));
  for (const next of new Set([...sequences].map(seq => messages.findIndex(m => m.seq > seq)))) {
    if ((next === 0 && hasOlder) || (next < 0 && hasNewer)) continue;
    const following = next < 0 ? end : messages[next].nodes[0];
    const isPlaced = following.previousElementSibling && stale.delete(following.previousElementSibling);
    if (!isPlaced) following.before(notice(room, me));
  }
  for (const old of stale) old.remove();
}
