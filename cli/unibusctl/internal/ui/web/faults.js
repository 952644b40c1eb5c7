// What only some streams have: a write error, origins, jobs that no consumer matches, vanished consumers, and what their metadata declares.
import { lasts } from "./dom.js";
import { age, ago, code, count, el, foreign, plural } from "./parts.js";
import { conditionPlate, streamPage } from "./streams.js";

/** @import {Intent, Origin, Stream} from "./streams.js" */

const streamNotFound = 10059;

/** Says what the metadata of a stream or consumer declares. @param {Intent} intent */
export const intentOf = intent => [
  intent.max_rest_seconds && "may rest for " + lasts(1000 * intent.max_rest_seconds),
  intent.losses_intended && "losses are intended",
  intent.invalid_metadata && intent.invalid_metadata + " is not understood",
].filter(Boolean).join(", ");

/** @param {Origin} origin */
function stateOf(origin) {
  if (origin.condition === "diverged") return "it was recreated, and this mirror skips messages that reuse earlier sequence numbers";
  if (origin.site_away) return "waiting for the site";
  if (origin.error_code === streamNotFound) return "there is no such stream";
  if (origin.condition === "silent") return ["nothing heard for ", age(origin.silent_since)];
  return plural(origin.lag, "message") + " to copy";
}

/** @param {Stream} stream @param {Origin} origin */
function originLine(stream, origin) {
  const place = origin.site ? " at site " + origin.site : " of another account";
  const name = origin.external ? [code(origin.name), place] : el("a", { href: "#/" + streamPage(stream.app_account, origin.name) }, foreign(origin.name));
  return el("p", {}, conditionPlate(origin.condition), origin.mirror ? " Mirror of " : " Source ", name, ": ", stateOf(origin), ".");
}

/** Returns a paragraph for each such thing. @param {Stream} stream */
export function particularsOf(stream) {
  const { origins = [], vanished = [], unmatched = 0, lost = 0 } = stream;
  const intent = intentOf(stream);
  return [
    stream.write_error && el("p", {}, conditionPlate("unavailable"), " nats-server has stopped this stream: ", code(stream.write_error),
      ". Save its messages before you delete it. See ", code("unibusctl help stream-failures"), "."),
    origins.map(origin => originLine(stream, origin)),
    unmatched + lost > 0 && el("p", {}, `Jobs that no consumer matches: at least ${count(unmatched)} waiting, and ${count(lost)} removed by retention.`),
    vanished.map(v => el("p", {}, conditionPlate("vanished"), " Consumer ", code(v.name), " was last seen ", ago(v.last_seen_at), `, with a backlog of ${count(v.backlog)}.`)),
    intent !== "" && el("p", { class: "soft" }, `Metadata: ${intent}.`),
  ];
}
