// The part of a form that shows what saving it would do, and keeps up with its fields.
import { el } from "./parts.js";
import { remark } from "./rights.js";

const typingPause = 200;

/** The previews whose forms were submitted while they were still loading. @type {WeakSet<Element>} */
const awaited = new WeakSet();

// A form isn't saved until its preview has arrived, because the preview may contain a warning.
addEventListener("submit", e => {
  const loading = /** @type {HTMLElement} */ (e.target).querySelector(".comparison[aria-busy]");
  if (!loading) return;
  e.preventDefault();
  e.stopPropagation();
  awaited.add(loading);
}, { capture: true });

/** Moves a preview's pinned warnings next to its dialog's buttons, and reports whether there are any. @param {HTMLElement} preview */
export function pinWarnings(preview) {
  const warnings = preview.querySelectorAll(".pinned");
  const buttons = preview.closest("form")?.querySelector(":scope > .row");
  buttons?.querySelector(".pins")?.remove();
  if (warnings.length) buttons?.prepend(el("div", { class: "pins", role: "group", "aria-label": "Warnings", tabIndex: 0 }, ...warnings));
  return warnings.length > 0;
}

/**
 * Returns an element that shows the result of render, and the functions that update it. A late result is dropped.
 * Any pinned warnings in the result appear next to the dialog's buttons, where they can't scroll out of view. If the
 * form was submitted in the meantime, it is saved only if there is no such warning.
 * @param {string} id
 * @param {() => Promise<unknown>} render
 */
export function livePreview(id, render) {
  const element = el("div", { id, class: "comparison", "aria-live": "polite" });
  let requests = 0;
  let typing = 0;

  async function refresh() {
    clearTimeout(typing);
    const mine = ++requests;
    element.setAttribute("aria-busy", "true");
    const content = await render().catch(() => pinnedWarning("couldn't show what this change would do."));
    if (mine !== requests) return;
    element.removeAttribute("aria-busy");
    element.replaceChildren(...el("div", {}, content).childNodes);

    const hasWarnings = pinWarnings(element);
    if (awaited.delete(element) && !hasWarnings && element.closest("dialog[open]")) element.closest("form")?.requestSubmit();
  }

  function refreshSoon() {
    clearTimeout(typing);
    requests++;
    awaited.delete(element);
    element.setAttribute("aria-busy", "true");
    typing = window.setTimeout(refresh, typingPause);
  }

  /** Updates the preview whenever a field inside one of the parts changes. @param {HTMLElement[]} parts */
  function follow(...parts) {
    for (const part of parts) part.addEventListener("input", refreshSoon, { capture: true });
  }
  return { element, refresh, follow };
}

/** Returns the preview of a form whose fields don't affect it. @param {() => Promise<unknown>} render */
export function fixedPreview(render) {
  const preview = livePreview("consequences-preview", render);
  preview.refresh();
  return preview.element;
}

/** Returns a warning that the user must see before saving. @param {string} text */
export const pinnedWarning = text => el("div", { class: "pinned", role: "alert" }, remark(text, true));

/** Returns one column of a preview. @param {string} title @param {unknown[]} content */
export const side = (title, ...content) => el("div", {}, el("h3", {}, title), content);
