// Messages that unibus itself publishes: acknowledgements, pages and access requests. Their topics
// are described in package alerts, and mean nothing to a reader.

/**
 * Returns a label to show instead of such a topic, or undefined for any other topic. The text of
 * the message is always shown too, unless it is the fixed text of an acknowledgement.
 * @param {string} topic
 * @param {string} text
 * @param {string} sender any writer can name any user in a topic, so a label never names only that user
 * @returns {{label: string, text: string, alert?: string} | undefined} alert is a sequence number
 */
export function describeSystemMessage(topic, text, sender) {
  // The text of these says who has done what to which alerts.
  const action = /^(?:ack\.[\d-]+|alert\.(?:ack|unack|snooze|resolve))(?:\.|$)/.test(topic) && / of #(\d+)/.exec(text);
  if (action) return { label: "Alert", text: text.replace(/^(acknowledged|unacknowledged|snoozed|resolved) /, s => s[0].toUpperCase() + s.slice(1)), alert: action[1] };
  const ack = /^ack\.(\d+)(?:-\d+)?(?:\.([^.]+))?$/.exec(topic);
  if (ack) {
    const [, alert, user] = ack;
    const isFixed = text === (user ? `${user} has it` : "I have it");
    return { label: user && user !== sender ? `Acknowledged by ${sender}, in the name of ${user}` : "Acknowledged", text: isFixed ? "" : text, alert };
  }
  const page = /^call\.\d+\.(\d+)\.[^.]+$/.exec(topic);
  if (page) return { label: `Escalation step ${page[1]}`, text: text.replace(/^called /, "Paged ") };
  const request = /^request\.[^.]+\.[^.]+\.\d+\.(open|in|over)$/.exec(topic);
  if (request) return { label: request[1] === "over" ? "Access request closed" : "Access request", text };
  return undefined;
}
