// The remote sites that connect to an account as leaf nodes.
import { put } from "./dom.js";
import { age, count, el, foreign, hiddenSection, showList, soft } from "./parts.js";

/**
 * @typedef {{site: string, state: string, since?: string, version?: string, backlog_to_cluster: number | null,
 *   backlog_to_site: number | null, problems: string[]}} Site
 */

/** @param {Site} site */
function linkOf({ state, since }) {
  if (state === "unknown") return soft("unknown");
  return since ? [state + " for ", age(since)] : soft("never linked");
}

/** @param {number | null} messages */
const backlog = messages => messages === null ? soft("unknown") : count(messages);

/** @param {string} problem */
const problemPlate = problem => [" ", el("span", { class: "plate " + (problem === "outdated" ? "warn" : "bad") }, problem.replace("_", " "))];

/** @param {Site[]} sites */
export function showSites(sites) {
  if (!sites.length) return put(hiddenSection("sites"));
  showList({
    id: "sites", title: "Remote sites", rows: sites, empty: "", words: s => [s.site, s.state, ...s.problems].join(" "),
    columns: [
      { title: "Site", class: "name", sort: s => s.site, cell: s => [s.site, s.problems.map(problemPlate)] },
      { title: "Link", sort: s => s.state, cell: linkOf },
      { title: "nats-server", class: "wide", sort: s => s.version, cell: s => s.version ? foreign(s.version) : soft("–") },
      { title: "Backlog to cluster", class: "n", sort: s => s.backlog_to_cluster ?? undefined, cell: s => backlog(s.backlog_to_cluster) },
      { title: "Backlog to site", class: "n", sort: s => s.backlog_to_site ?? undefined, cell: s => backlog(s.backlog_to_site) },
    ],
  });
}
