// What the tests of the console share: a page per cluster, and ways to find things on it.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { openPage } from "../../../loadtests/scenarios/javascript/harness.js";

/**
 * @import { Browser, Locator, Page } from "playwright-core"
 * @typedef {object} Scene
 * @property {Page} page
 * @property {(path: string[], query?: string) => Promise<unknown>} visit Opens a route, with each part of the path escaped.
 * @property {string[]} problems
 * @property {(text: string) => void} note
 */

/**
 * Makes the function that defines the tests of one cluster. They share a page, because opening one costs more than most
 * tests. After each test, the page must have had no uncaught error and no violation of the content security policy.
 * @param {() => Promise<Browser>} browserOf
 * @param {() => import("../../../loadtests/scenarios/javascript/harness.js").Cluster} clusterOf
 * @param {import("playwright-core").BrowserContextOptions} [options]
 * @returns {(name: string, body: (scene: Scene) => Promise<void>) => unknown}
 */
export function scenarios(browserOf, clusterOf, options) {
  /** @type {Awaited<ReturnType<typeof openPage>> | undefined} */
  let opened;
  return (name, body) =>
    test(name, async (context) => {
      const { page, problems } = (opened ??= await openPage(await browserOf(), options));
      /** @type {Scene["visit"]} */
      const visit = (path, query = "") =>
        page.goto(`${clusterOf().admin}/console/#/${path.map(encodeURIComponent).join("/")}${query}`);
      try {
        await body({ page, visit, problems, note: (text) => context.diagnostic(text) });
        // This ends the polls of the last view.
        await page.evaluate(() => (location.hash = "#/nowhere"));
        assert.deepEqual(problems, []);
      } catch (error) {
        opened = undefined;
        context.diagnostic(
          `${page.url()}\n${problems.join("\n")}\n${(await page.locator("body").innerText()).slice(0, 3000)}`,
        );
        await page.context().close();
        throw error;
      }
    });
}

/** @type {(page: Page, name: string) => Locator} */
export const card = (page, name) => page.getByRole("region", { name, exact: true });

/** @type {(scope: Page | Locator, text: string | RegExp) => Promise<void>} */
export const sees = (scope, text) => scope.getByText(text).first().waitFor();

/** @type {(name: string) => string} */
export const secret = (name) => `${name}-0123456789abcdef0123456789abcdef`;

/**
 * Declares the API key with the `secret` of this name, in TOML.
 * @param {string} name
 * @param {string[]} roles
 */
export function keyOf(name, ...roles) {
  const hash = createHash("sha256").update(secret(name)).digest("hex");
  return `{ name = "${name}", hash = "sha256:${hash}", roles = ${JSON.stringify(roles)} }`;
}

/**
 * @param {Page} page
 * @param {string} admin
 * @param {string} [api]
 */
export async function signIn(page, admin, api) {
  await page.getByRole("button", { name: "Enter credentials" }).click();
  await page.getByLabel("Admin credential").fill(secret(admin));
  if (api) await page.getByLabel("API credential").fill(secret(api));
  await page.keyboard.press("Enter");
}
