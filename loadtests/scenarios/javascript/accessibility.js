// Checks whether everybody can use a page: by the rules of axe-core, and on a narrow screen.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

/** @import { Page } from "playwright-core" */

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/**
 * Runs all default rules of axe-core, and describes each violation. The page's content security policy stays in force.
 * @param {Page} page
 * @returns {Promise<string[]>}
 */
export async function violationsOf(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(AXE);
  return page.evaluate(async () => {
    /** @type {import("axe-core").AxeResults} */
    const { violations } = await Reflect.get(window, "axe").run({ preload: false, resultTypes: ["violations"] });
    return violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`));
  });
}

/**
 * Describes the visible elements that reach beyond the right edge of the window, also inside one that scrolls.
 * @param {Page} page
 */
export function offScreen(page) {
  return page.evaluate(() => {
    const isOut = (/** @type {Element} */ element) =>
      element.checkVisibility() &&
      !element.closest("thead") &&
      element.getBoundingClientRect().right > document.documentElement.clientWidth + 1;
    return [...document.querySelectorAll("body *")].filter(isOut).map(({ outerHTML }) => outerHTML.slice(0, 120));
  });
}
