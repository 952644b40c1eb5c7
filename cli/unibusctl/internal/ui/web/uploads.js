// Files that were uploaded without a message, as by unibusctl room put. They are shown between the
// messages, at the time of their upload.

/** @typedef {{at: string, topic: string, text: string, nodes: Element[]}} ShownMessage */
/** @typedef {{name: string, created_at: string}} Upload */

/**
 * Replaces the upload rows of the conversation.
 * @template {Upload} T
 * @param {T[]} files
 * @param {{messages: ShownMessage[], hasOlder: boolean, hasNewer: boolean, end: Element}} view
 * @param {(file: T) => HTMLElement} render
 */
export function placeUploads(files, { messages, hasOlder, hasNewer, end }, render) {
  const stale = new Map([...document.querySelectorAll("[data-upload]")].map(row => [row.getAttribute("data-upload"), row]));
  const announced = new Set(messages.filter(m => m.topic === "file").map(m => m.text));
  const times = files.length ? messages.map(m => Date.parse(m.at)) : [];
  /** @type {Map<Element, Element>} the earliest row so far in front of each message */
  const firstRow = new Map();
  for (const file of files.toSorted((a, b) => Date.parse(b.created_at) - Date.parse(a.created_at))) {
    const at = Date.parse(file.created_at), next = times.findIndex(time => time > at);
    if (announced.has(file.name) || next === 0 && hasOlder || next < 0 && hasNewer) continue;
    const key = `${file.created_at} ${file.name}`, row = stale.get(key) ?? render(file);
    const message = next < 0 ? end : messages[next].nodes[0], before = firstRow.get(message) ?? message;
    stale.delete(key);
    row.setAttribute("data-upload", key);
    if (row.nextElementSibling !== before) before.before(row); // moving a row would lose its focus
    firstRow.set(message, row);
  }
  for (const row of stale.values()) row.remove();
}
