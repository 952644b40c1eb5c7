// The lists beside a room's messages, which have no space for a table. A long one shows only its start, and a search field.
import { here } from "./here.js";
import { button, count, el } from "./parts.js";

/** What the user has searched for in each list, and how many more items they have asked for. @type {Map<string, {search: string, extra: number}>} */
const places = new Map();
let placesRoom = "";

const itemsPerClick = 50;

/**
 * Returns the parts of a list.
 * @template T
 * @param {{noun: string, items: T[], limit: number, nameOf: (item: T) => string, draw: (some: T[]) => HTMLElement, redraw: () => void}} list
 */
export function sideList({ noun, items, limit, nameOf, draw, redraw }) {
  if (placesRoom !== here.room) places.clear();
  placesRoom = here.room;
  if (items.length <= limit) return [draw(items)];

  const place = places.get(noun) ?? { search: "", extra: 0 };
  places.set(noun, place);
  const sought = place.search.trim().toLowerCase();
  const found = items.filter(item => nameOf(item).toLowerCase().includes(sought));
  const shown = found.slice(0, limit + place.extra);

  /** @param {{search?: string, extra: number}} to */
  function move(to) {
    Object.assign(places.get(noun) ?? {}, to);
    redraw();
  }
  /** @param {{target: HTMLInputElement}} e */
  const oninput = e => move({ search: e.target.value, extra: 0 });
  const label = "Find a " + noun;
  return [
    el("input", { id: "find-" + noun, type: "search", placeholder: label, "aria-label": label, autocomplete: "off", value: place.search, oninput }),
    draw(shown),
    found.length > shown.length && [
      el("p", { class: "soft" }, `and ${count(found.length - shown.length)} more`),
      button("more-" + noun, `Show more ${noun}s`, () => move({ extra: place.extra + itemsPerClick }), "add"),
    ],
    !found.length && el("p", { class: "soft" }, `No ${noun} matches that name.`),
  ];
}
