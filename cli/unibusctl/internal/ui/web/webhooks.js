// Replacing or ending the secret of a webhook or read token.
import { cmd, when } from "./dom.js";
import { act } from "./call.js";
import { change } from "./consequences.js";
import { ask, el, reveal } from "./parts.js";
import { remark } from "./rights.js";

/**
 * @typedef {{room: string, name: string, nkey: string, reads?: boolean, stopped?: boolean, seen_only_old?: boolean,
 *   secrets: {until: string | null}[] | null}} Hook an expired hook has no secrets
 */

export const hookRevocation = "All its secrets stop working immediately. The application can't use the room until you create the hook again, and give it the new secret.";

/** Returns when the secret that the last renewal has replaced expires, if it still works. @param {Hook} hook */
const previousSecretEnd = hook => hook.secrets?.[1]?.until;

/** @param {Hook} hook */
const titleOf = hook => `${hook.reads ? "read token" : "webhook"} ${hook.name} of room ${hook.room}`;

/** Says what a new secret does to the earlier ones. @param {Hook} hook */
export function describeRenewal(hook) {
  if (hook.stopped || !hook.secrets?.length) return "Its secret no longer works, so the application needs a new one.";
  const end = previousSecretEnd(hook);
  return "If you make a new secret, the current one works for up to an hour, so update the application before then." +
    (end ? ` That doesn't shorten the life of the secret before it, which expires ${when(end)}.` : "");
}

/**
 * Shows a hook's new secret in place of the form that has made it.
 * @param {HTMLFormElement} form
 * @param {HTMLElement} out
 * @param {{url: string, curl: string, signing_secret?: string, hook: Hook, change: {verified: boolean}}} made
 */
export function revealHookSecret(form, out, { url, curl, signing_secret: signingSecret, hook, change: done }) {
  const end = previousSecretEnd(hook);
  return reveal(form, out,
    end && el("p", {}, el("b", {}, `The previous secret expires ${when(end)}.`)),
    !done.verified && remark("not every node has confirmed this secret, so some may reject it for now. Don't make another one, which would cut this one short.", true),
    signingSecret && [el("p", {}, "A sender that signs its requests, such as GitHub, keeps its URL and needs this secret:"), cmd(signingSecret)],
    el("p", {}, `This is shown only now. Whoever has it can ${hook.reads ? "read" : "send messages to"} room ${hook.room}:`), cmd(curl),
    !hook.reads && [el("p", {}, "Use this URL only if the sender cannot set a header, because proxies may log its secret:"), cmd(url)]);
}

/** @param {Hook} hook */
export const renewHook = hook => ask({
  title: `Renew the secret of ${titleOf(hook)}?`, text: describeRenewal(hook), yes: "Make a new secret",
  act: async (form, out) => revealHookSecret(form, out, await act("renew", { room: hook.room, name: hook.name })),
});

/** @param {Hook} hook */
export const revokeHook = hook => ask({
  title: `Revoke ${titleOf(hook)} permanently?`, yes: "Revoke", keep: "Keep", bad: true, text: hookRevocation,
  act: (_, out) => change(out, "unhook", { room: hook.room, name: hook.name }),
});

/** @param {Hook} hook */
export const endOldSecrets = hook => ask({
  title: `End the old secret of ${titleOf(hook)} now?`, yes: "End it", keep: "Keep", bad: true,
  text: "Only the newest secret keeps working. An application that hasn't switched to it is rejected immediately.",
  act: (_, out) => change(out, "end-old-secret", { room: hook.room, name: hook.name }),
});
