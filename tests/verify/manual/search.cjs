// Checks that the site's search box leads an operator to the right page.

const path = require("node:path");
const { pathToFileURL } = require("node:url");

/**
 * @typedef {object} Search
 * @property {string} words What the operator types.
 * @property {string[]} answers The right pages or sections.
 * @property {number} within One of the answers must be among this many first results.
 */

/** @type {Search[]} */
const SEARCHES = [
  // The runbook's section with these words in its heading comes first, and links to this page.
  { words: "dropped table", within: 2, answers: ["operations/restore.html"] },
  // The section "Actions that can cause split brain" comes first.
  { words: "split brain", within: 2, answers: ["concepts/fencing.html", "operations/runbook.html#two-primaries"] },
  { words: "disk full", within: 1, answers: ["operations/runbook.html#disks-are-full"] },
  { words: "minor upgrade", within: 1, answers: ["operations/upgrades.html"] },
  { words: "connection string", within: 1, answers: ["operations/connecting.html"] },
];

/**
 * @param {import("playwright-core").Page} page
 * @param {string} directory
 * @returns {Promise<string[]>} The problems.
 */
async function checkSearch(page, directory) {
  await page.goto(pathToFileURL(path.join(directory, "index.html")).href);
  await page.locator("#mdbook-search-toggle").click();
  const problems = [];
  for (const { words, within, answers } of SEARCHES) {
    const results = await search(page, words);
    const first = results.slice(0, within);
    console.log(`"${words}": ${results.slice(0, 3).join(", ")}`);
    if (!first.some((result) => answers.some((answer) => isPartOf(result, answer)))) {
      problems.push(`a search for "${words}" begins with [${first.join(", ")}], not with ${answers.join(" or ")}`);
    }
  }
  return problems;
}

/**
 * @param {import("playwright-core").Page} page
 * @param {string} words
 * @returns {Promise<string[]>} The results in order, each as `page.html#section`.
 */
async function search(page, words) {
  const box = page.locator("#mdbook-searchbar");
  await box.fill(words);
  // The search starts when a key is released.
  await box.press("End");
  await page.locator("#mdbook-searchresults-header", { hasText: `'${words}'` }).waitFor();
  const links = page.locator("#mdbook-searchresults a");
  const targets = await links.evaluateAll((all) => all.map((link) => link.getAttribute("href") ?? ""));
  return targets.map((target) => target.replace(/\?highlight=[^#]*/, ""));
}

/**
 * @param {string} result
 * @param {string} answer
 * @returns {boolean}
 */
function isPartOf(result, answer) {
  return result === answer || result.startsWith(`${answer}#`);
}

module.exports = { checkSearch };
