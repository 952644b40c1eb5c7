// The drop-down lists that filter the list of users.
import { field } from "./dom.js";
import { el } from "./parts.js";

/** @import {User} from "./users.js" */
/** @typedef {{label: string, all: string, valuesOf: (user: User) => string[], values?: string[]}} Filter without values, it offers those that occur */

/** @type {Record<string, Filter>} */
const filters = {
  status: { label: "Status", all: "not revoked", valuesOf: u => [u.state], values: ["active", "suspended", "expired", "revoked"] },
  role: { label: "Role", all: "all", valuesOf: u => [u.role], values: ["admin", "auditor", "member"] },
  account: { label: "Account", all: "all", valuesOf: u => u.accounts },
  group: { label: "Group", all: "all", valuesOf: u => u.account?.groups ?? [] },
};
/** The selected value of each filter, by its name. @type {Record<string, string>} */
const selected = {};

/** @param {User} user */
export function matchesFilters(user) {
  if (!selected.status && user.state === "revoked") return false;
  return Object.entries(filters).every(([name, { valuesOf }]) => !selected[name] || valuesOf(user).includes(selected[name]));
}

/** @param {User[]} users @param {() => void} redraw */
export function filterBar(users, redraw) {
  const lists = Object.entries(filters).map(([name, filter]) => {
    // Keep offering the selected value even if no user has it any more, or an invisible filter would empty the list.
    const values = filter.values ?? [...new Set([...users.flatMap(filter.valuesOf), selected[name]])].filter(Boolean).sort();
    /** @param {{target: HTMLSelectElement}} e */
    const onchange = e => {
      selected[name] = e.target.value;
      redraw();
    };
    return values.length > 0 && field(filter.label, el("select", { id: "filter-" + name, onchange },
      el("option", { value: "" }, filter.all), values.map(value => el("option", { value, selected: value === selected[name] }, value))));
  });
  return el("div", { id: "user-filters", class: "filters", role: "group", "aria-label": "Filter the users" }, lists);
}
