// Checks that the site contains the target of each link, and everything that its pages load.

const fs = require("node:fs");
const path = require("node:path");
const { fileURLToPath, pathToFileURL } = require("node:url");

/**
 * @typedef {object} Outline
 * @property {string[]} ids The anchors.
 * @property {string[]} links The targets of the links.
 * @property {string[]} resources The images, scripts and style sheets.
 */

/**
 * @typedef {object} Site
 * @property {Set<string>} files The paths of all files.
 * @property {Map<string, Outline>} pages The HTML files, by path.
 */

/**
 * @param {import("playwright-core").Page} page A browser tab, which parses the HTML.
 * @param {string} directory
 * @returns {Promise<string[]>} The problems.
 */
async function checkLinks(page, directory) {
  /** @type {Site} */
  const site = { files: new Set(filesBelow(directory)), pages: new Map() };
  for (const file of site.files) {
    if (file.endsWith(".html")) {
      site.pages.set(file, await page.evaluate(parse, fs.readFileSync(file, "utf8")));
    }
  }

  const problems = [];
  let checked = 0;
  for (const [file, outline] of site.pages) {
    const internalLinks = outline.links.filter((link) => !/^(https?|mailto):/.test(link));
    for (const target of [...internalLinks, ...outline.resources]) {
      checked += 1;
      if (!contains(site, new URL(target, pathToFileURL(file)))) {
        problems.push(`${path.relative(directory, file)} refers to ${target}, which is not in the site`);
      }
    }
  }
  console.log(`checked ${checked} links and resources in ${site.pages.size} pages`);
  return problems;
}

/**
 * @param {string} directory
 * @returns {string[]}
 */
function filesBelow(directory) {
  return fs.readdirSync(directory, { withFileTypes: true }).flatMap((entry) => {
    const file = path.resolve(directory, entry.name);
    return entry.isDirectory() ? filesBelow(file) : [file];
  });
}

/**
 * Runs in the browser.
 * @param {string} html
 * @returns {Outline}
 */
function parse(html) {
  const root = new DOMParser().parseFromString(html, "text/html");
  /** @type {(selector: string, attribute: string) => string[]} */
  const values = (selector, attribute) =>
    Array.from(root.querySelectorAll(selector), (element) => element.getAttribute(attribute) ?? "");
  return {
    ids: values("[id]", "id"),
    links: values("a[href]", "href"),
    resources: [...values("[src]", "src"), ...values("link[href]", "href")],
  };
}

/**
 * @param {Site} site
 * @param {URL} url
 * @returns {boolean}
 */
function contains(site, url) {
  if (url.protocol !== "file:" || url.host !== "") {
    return false;
  }
  const file = fileURLToPath(url);
  if (url.hash === "") {
    return site.files.has(file);
  }
  const anchor = decodeURIComponent(url.hash.slice(1));
  return site.pages.get(file)?.ids.includes(anchor) ?? false;
}

module.exports = { checkLinks };
