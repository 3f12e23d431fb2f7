// Builds and updates elements. Strings only ever become text nodes.

/** @import {Level} from "./types.js" */
/** @typedef {Node | string | null | false} Child */

const SVG = "http://www.w3.org/2000/svg";

/** The characters that are invisible or reorder the text around them. */
const UNSAFE = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

/**
 * Replaces each such character with its escape, as the command line does.
 * @param {string} text
 */
export function printable(text) {
  const escape = (/** @type {string} */ c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return text.replace(UNSAFE, (c) => (c < " " ? JSON.stringify(c).slice(1, -1) : escape(c)));
}

/** @param {Child[]} children */
function nodes(children) {
  return children.flatMap((child) => {
    if (!child) return [];
    return [typeof child === "string" ? document.createTextNode(printable(child)) : child];
  });
}

/**
 * @param {keyof HTMLElementTagNameMap} tag
 * @param {string | Record<string, string>} attributes A string is the class.
 * @param {Child[]} children
 */
export function el(tag, attributes, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    if (value) element.setAttribute(name, value);
  }
  element.append(...nodes(children));
  return element;
}

/** @param {string} name A symbol in index.html. */
export function icon(name) {
  const [svg, use] = [document.createElementNS(SVG, "svg"), document.createElementNS(SVG, "use")];
  svg.setAttribute("class", `icon ${name}`);
  svg.setAttribute("aria-hidden", "true");
  use.setAttribute("href", `#icon-${name}`);
  svg.append(use);
  return svg;
}

/**
 * Text with the icon of a level.
 * @param {Level} level
 * @param {Child[]} text
 */
export function status(level, ...text) {
  return el("span", `status ${level}`, icon(level), el("span", "", ...text));
}

/**
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function byId(id, type) {
  const element = document.getElementById(id);
  if (!(element instanceof type)) throw new Error(`index.html has no ${type.name} #${id}`);
  return element;
}

/**
 * Gives the element `id` these children. Unchanged nodes stay, which keeps the focus and the selected text.
 * @param {string} id
 * @param {Child[]} children
 */
export function show(id, ...children) {
  merge(byId(id, HTMLElement), nodes(children));
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function merge(parent, wanted) {
  wanted.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) {
      parent.append(node);
    } else if (old instanceof Element && node instanceof Element && old.tagName === node.tagName) {
      // `open` is the reader's choice.
      const removed = old.getAttributeNames().filter((name) => name !== "open" && !node.hasAttribute(name));
      removed.forEach((name) => old.removeAttribute(name));
      for (const { name, value } of node.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      merge(old, [...node.childNodes]);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}
