// The label that marks a suspended, expired or revoked user.
import { el } from "./parts.js";

/** @type {Record<string, string>} */
const severities = { suspended: "warn", expired: "warn", revoked: "bad" };

/** Returns the state of the user in a grant or membership. @param {{user_status?: string, user_expired?: boolean}} record */
export const userStateOf = ({ user_status: status = "active", user_expired: hasExpired }) => status === "active" && hasExpired ? "expired" : status;

/** Returns false for an active user. @param {string} state */
export const statePlate = state => state !== "active" && el("span", { class: "plate " + (severities[state] ?? "") }, state);
