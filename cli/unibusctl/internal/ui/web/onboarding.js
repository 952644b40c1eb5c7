// The form that onboards a service: it adds a machine user with access to one account, and shows its token once.
import { cmd, field } from "./dom.js";
import { act } from "./call.js";
import { describeEnd, lifetime, lifetimeField } from "./expiry.js";
import { ask, button, code, el, openChoice, reveal, valueOf } from "./parts.js";
import { describeChoice, permissionFields } from "./permissions.js";
import { livePreview, side } from "./preview.js";
import { remark, showEffect } from "./rights.js";

/** @import {Top} from "./parts.js" */
/** @import {Rights} from "./rights.js" */
/**
 * @typedef {{handle: string, app_account: string, token: string, expires_at: string | null, ends_at?: string, url: string, ca: string,
 *   inbox: string, rights: Rights, confirmed: boolean}} Service
 */

/** @param {Top} top @param {string[]} accounts those to choose from */
export const onboardButton = (top, accounts) => accounts.length > 0 && button("onboard", "Onboard a service", () => onboard(top, accounts));

/** @param {Top} top @param {string[]} accounts */
function onboard(top, accounts) {
  const name = /** @type {HTMLInputElement} */ (el("input", { name: "user", required: true, autocomplete: "off", autocapitalize: "off", placeholder: "such as billing" }));
  const fields = permissionFields();
  const isOnly = accounts.length === 1;
  const account = openChoice("account", Object.fromEntries(accounts.map(a => [a, a])));
  if (isOnly) account.value = accounts[0];
  const prefix = (isOnly ? accounts[0] : "ACCOUNT") + "-";
  if (!top.admin) name.placeholder = `such as ${prefix}billing`;
  const preview = livePreview("permissions-preview", async () => describeChoice(fields.read(), name.value.trim(), account.value ? [account.value] : []));
  preview.follow(name, account, fields.element);
  const parts = el("div", { class: "permissions" },
    el("div", { class: "pair" }, field(top.admin ? "Username" : "Username, starting with " + prefix, name), !isOnly && field("Account", account), lifetimeField("Token expires")), fields.element, preview.element);
  ask({
    title: "Onboard a service" + (isOnly ? " in " + accounts[0] : ""), yes: "Create service", fields: [parts],
    text: "This adds a machine user for your application, and creates a token that it can log in with.",
    act: async (form, out) => {
      const service = await act("onboard", { account: account.value, user: name.value.trim(), permissions: fields.read(), ...lifetime(valueOf(form, "hours")) });
      parts.remove();
      return reveal(form, out, describe(service));
    },
  });
}

/** @param {Service} service */
function describe(service) {
  return el("div", { class: "permissions" },
    el("p", { role: "status" }, `Added machine user ${service.handle} to account ${service.app_account}. `, el("b", {}, "Copy the token now, because it won't be shown again.")),
    el("div", { id: "service-token" }, side("Token", cmd(service.token),
      remark("Use it as the NATS client's token or password. " + describeEnd(service)))),
    el("div", { id: "service-url" }, side("URL", cmd(service.url), service.ca && el("p", { class: "remark" }, "The client must trust the CA certificate in ", code(service.ca), "."))),
    service.inbox && el("div", { id: "service-inbox" }, side("Inbox prefix", cmd(service.inbox), remark("Set this in the client, or its requests time out."))),
    el("div", { class: "comparison" }, side("What this allows", showEffect(service.rights))),
    !service.confirmed && remark("not every node has confirmed the new user yet, so some may reject the token for now.", true));
}
