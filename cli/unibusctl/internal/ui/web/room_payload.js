// Downloading the exact payload of a room's message.
import { act } from "./call.js";
import { saveFile } from "./payload.js";

/** @import {Message} from "./payload.js" */

/**
 * Returns a function that saves a message's payload. There is none for a long message of a room that stores nothing.
 * @param {string} room
 * @param {Message & {binary?: string}} message
 * @returns {(() => Promise<void>) | undefined}
 */
export function downloadOf(room, { seq, n, at, text, exact = text, whole, binary }) {
  const name = `${room}-${seq || n}.bin`;
  if (seq) return async () => saveFile(name, Uint8Array.fromBase64(await act("room-payload", { room, seq, at })));
  if (binary) return async () => saveFile(name, Uint8Array.fromBase64(binary));
  return whole ? async () => saveFile(name, exact) : undefined;
}
