// The way to an account's messages and settings, for someone without a grant.
import { act } from "./call.js";
import { ask, button, el } from "./parts.js";

/**
 * Returns a button with which an admin gets temporary access. Anybody else learns whom to ask.
 * @param {string} account
 * @param {boolean} isAdmin
 * @param {() => void} [onGranted]
 */
export function offerAccess(account, isAdmin, onGranted) {
  if (!isAdmin) return el("p", {}, "An admin or an owner of the account can give you access.");
  const confirm = () => ask({
    title: `Give yourself read-only access to ${account} for an hour?`, yes: "Give me access",
    text: "You can then read all of its streams and their settings. The audit log records this.",
    act: async () => {
      await act("grant-me", { account });
      onGranted?.();
    },
  });
  return el("p", {}, button("grant-me", "Give me read-only access for an hour", confirm, "wraps"));
}
