// Checks the manual's site in headless Chromium, from file:// and without a network.
//
// Usage: node check.cjs CHROMIUM SITE_DIRECTORY

const { chromium } = require("playwright-core");
const { checkLinks } = require("./links.cjs");
const { checkSearch } = require("./search.cjs");

/**
 * @param {string} executablePath
 * @param {string} site
 * @returns {Promise<void>}
 */
async function main(executablePath, site) {
  const browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND"] });
  const page = await browser.newPage({ offline: true });
  // The check runs at the lowest priority, beside other steps.
  page.setDefaultTimeout(180_000);

  /** @type {string[]} */
  const problems = [];
  page.on("pageerror", (error) => problems.push(`a script failed: ${error.message}`));
  page.on("requestfailed", (request) => problems.push(`could not load ${request.url()}`));
  problems.push(...(await checkLinks(page, site)));
  problems.push(...(await checkSearch(page, site)));
  await browser.close();

  for (const problem of problems) {
    console.log(`PROBLEM: ${problem}`);
  }
  process.exitCode = problems.length === 0 ? 0 : 1;
}

main(process.argv[2], process.argv[3]);
