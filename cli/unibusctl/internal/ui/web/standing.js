// What the user may see and do in an application account. The API enforces it, so this only decides what a page offers.

/** @import {Top} from "./parts.js" */

/** Reports whether the user sees the account's users, connections and rejected logins. @param {Top} top @param {string} account */
export const mayView = (top, account) => top.inspects || Boolean(top.viewed?.includes(account));

/** @param {Top} top @param {string} account */
export const owns = (top, account) => Boolean(top.owned?.includes(account));

/** Reports whether the user manages who has access to the account. @param {Top} top @param {string} account */
export const mayManage = (top, account) => top.admin || owns(top, account);
