// The accounts page: application accounts with their usage.
import { cmd } from "./dom.js";
import { count, el, headline, layOut, plate, plural, rowLink, showList, silentNodes, soft, unavailable } from "./parts.js";
import * as account from "./account.js";
import { onboardButton } from "./onboarding.js";
import { mayManage } from "./standing.js";
import * as stream from "./stream.js";
import { showIssuers } from "./workloads.js";

/** @import {Top, Update} from "./parts.js" */
/** @import {Account} from "./account.js" */

let isAccountShown = false;

/** @param {Top} top */
export const forbidden = top => !top.accounts;

/** @param {HTMLElement} main @param {string} at nothing, ACCOUNT, ACCOUNT//TAB, ACCOUNT/STREAM/VIEW or ACCOUNT/STREAM/consumers/NAME @param {Top} top */
export function show(main, at, top) {
  const [name, streamName, view, consumer] = at.split("/");
  isAccountShown = name !== "" && !streamName;
  if (streamName) stream.show(main, name, streamName, view ?? "", consumer ?? "", top);
  else if (name) account.show(main, name, view ?? "", top);
  else layOut(main, "accounts", "issuers");
}

/** @param {Update<never>} update @param {Top} top */
export function heard(update, top) {
  if (update.is === "top" && isAccountShown) account.heardTop(top);
  if (update.is === "account") account.heard(update, top);
  if (update.is === "account-figures") account.heardFigures(update);
  if (update.is === "stream") stream.heard(update, top);
  if (update.is === "issuers") showIssuers(update);
  if (update.is !== "accounts") return;
  if (update.data) draw(update.data, top);
  else unavailable("The accounts are not available.", update.fault, "accounts");
}

/** @param {{accounts: Account[], missing: string[]}} page @param {Top} top */
function draw({ accounts, missing }, top) {
  const troubled = accounts.filter(a => a.finding.label).length;
  const all = plural(accounts.length, "account");
  if (troubled) headline(`${count(troubled)} of ${all} ${troubled === 1 ? "needs" : "need"} attention.`);
  else headline(accounts.length ? `${all}, with ${plural(accounts.reduce((sum, a) => sum + a.usage.streams, 0), "stream")}.` : top.inspects ? "There is no application account." : "You have no access to an account.");
  showList({
    id: "accounts", title: "Accounts", rows: accounts, words: a => a.name, below: silentNodes(missing, "its connections and streams are not counted"),
    beside: onboardButton(top, accounts.filter(a => a.declared && mayManage(top, a.name)).map(a => a.name)),
    empty: [el("p", {}, "An application account is an ordinary NATS account, which applications use with standard NATS clients."),
      top.admin && [el("p", {}, "If you have the cluster's directory, you can add one:"), cmd("unibusctl account add NAME")]],
    columns: [
      { title: "Account", sort: a => a.name, cell: a => [rowLink("accounts/" + a.name, a.name), " ", plate(a.finding), a.problems > 1 && soft(` and ${count(a.problems - 1)} more`)] },
      { title: "Disk", sort: a => a.usage.disk, cell: a => account.usage(a, "disk") },
      { title: "Memory", class: "wide", sort: a => a.usage.memory, cell: a => account.usage(a, "memory") },
      { title: "Streams", class: "wide", sort: a => a.usage.streams, cell: a => account.usage(a, "streams") },
      { title: "Connections", class: "wide", sort: a => a.usage.connections, cell: a => account.usage(a, "connections") },
      { title: "Users", class: "n", sort: a => a.users, cell: a => top.inspects || a.all_users ? count(a.users) : soft("hidden") },
    ],
  });
}
