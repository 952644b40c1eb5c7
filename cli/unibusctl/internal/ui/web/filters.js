// The drop-down lists that filter the list of users. Their values and the search are kept in the address, as in #/people?role=admin.
import { field } from "./dom.js";
import { el } from "./parts.js";

/** @import {User} from "./users.js" */
/** @typedef {{label: string, valuesOf: (user: User) => string[], values?: string[]}} Filter without values, it offers those that occur */

/** @type {Record<string, Filter>} */
const filters = {
  status: { label: "Status", valuesOf: u => [u.state], values: ["active", "suspended", "expired", "revoked"] },
  role: { label: "Role", valuesOf: u => [u.role], values: ["admin", "auditor", "member"] },
  account: { label: "Account", valuesOf: u => u.accounts },
  group: { label: "Group", valuesOf: u => u.account?.groups ?? [] },
};
/** The selected value of each filter by its name, and the text in the search field as "search". @type {Record<string, string>} */
let selected = {};

export const searchText = () => selected.search ?? "";

/** Takes the filters from the address. If it has none, those of the last visit stay, so that a user's page leads back to the same list. */
export function readAddress() {
  const query = location.hash.match(/\?(.*)/)?.[1];
  if (query === undefined) return writeAddress();

  const values = new URLSearchParams(query);
  /** @param {string} name */
  const isValid = name => filters[name]?.values?.includes(values.get(name) ?? "") ?? true;
  selected = Object.fromEntries([...Object.keys(filters), "search"].filter(isValid).map(name => [name, values.get(name) ?? ""]));
}

function writeAddress() {
  const query = String(new URLSearchParams(Object.entries(selected).filter(([, value]) => value)));
  const address = "#/people" + (query && "?" + query);
  if (location.hash !== address) history.replaceState(null, "", address);
}

/** @param {string} name @param {string} value */
export function select(name, value) {
  selected[name] = value;
  writeAddress();
}

/** Revoked users pile up, so they are listed only on request, or when somebody searches. */
const hidesRevoked = () => !selected.status && !searchText().trim();

/** @param {User} user */
export function matchesFilters(user) {
  if (user.state === "revoked" && hidesRevoked()) return false;
  return Object.entries(filters).every(([name, { valuesOf }]) => !selected[name] || valuesOf(user).includes(selected[name]));
}

/** @param {User[]} users @param {() => void} redraw */
export function filterBar(users, redraw) {
  const lists = Object.entries(filters).map(([name, filter]) => {
    // Keep offering the selected value even if no user has it any more, or an invisible filter would empty the list.
    const values = filter.values ?? [...new Set([...users.flatMap(filter.valuesOf), selected[name]])].filter(Boolean).sort();
    /** @param {{target: HTMLSelectElement}} e */
    const onchange = e => {
      select(name, e.target.value);
      redraw();
    };
    return values.length > 0 && field(filter.label, el("select", { id: "filter-" + name, onchange },
      el("option", { value: "" }, name === "status" && !searchText().trim() ? "not revoked" : "all"),
      values.map(value => el("option", { value, defaultSelected: value === selected[name] }, value))));
  });
  return el("div", { id: "user-filters", class: "filters", role: "group", "aria-label": "Filter the users" }, lists);
}
