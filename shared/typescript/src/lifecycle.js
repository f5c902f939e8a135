// Tells what becomes of the page, and shares connections between tabs.
// A browser keeps the pages that its user has left for the Back button, and their connections would count against its limit.
// Outside a page, nothing ever happens here.

import { onAbort } from "./abort.js";

/** @typedef {"left" | "back"} News With "back", connections may have died unnoticed, as in a laptop that has slept. */

/** True in a page and in its workers. */
export const IN_BROWSER = globalThis.location !== undefined;

/** @type {Set<(news: News) => void> | undefined} */
let observers;
let isLeft = false;

/** True from `pagehide` until `pageshow`. */
export function isPageLeft() {
  return isLeft;
}

/**
 * @param {(news: News) => void} observer
 * @returns {() => void}
 */
export function observePage(observer) {
  if (!IN_BROWSER) return () => {};
  const all = (observers ??= listen());
  all.add(observer);
  return () => void all.delete(observer);
}

/**
 * Has the browser ask its user before the page is left, if `isAtRisk` says so then. Returns the function that ends this. The listener
 * is temporary, because Firefox keeps no page that has one for the Back button.
 * @param {() => boolean} isAtRisk
 * @returns {() => void}
 */
export function askBeforeLeaving(isAtRisk) {
  if (!IN_BROWSER) return () => {};
  const ask = (/** @type {Event} */ event) => void (isAtRisk() && event.preventDefault());
  globalThis.addEventListener?.("beforeunload", ask);
  return () => globalThis.removeEventListener?.("beforeunload", ask);
}

/**
 * Resolves once the page is shown again, or the signal is aborted.
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function pageShown(signal) {
  return new Promise((resolve) => {
    const finish = () => {
      stop();
      resolve();
    };
    const stop = observePage(() => {
      if (isLeft) return;
      forget();
      finish();
    });
    const forget = onAbort(signal, finish);
  });
}

/**
 * Resolves to true if a request may keep its connection until the signal is aborted. Over HTTP/1.1, all tabs share six, so each
 * lasting request holds one of a few locks. Pages without Web Locks, which need HTTPS or localhost, cannot agree on that.
 * @param {string} address
 * @param {number} count The number of locks to try.
 * @param {AbortSignal} signal
 */
export async function mayLast(address, count, signal) {
  for (let number = count; number > 0; number -= 1) {
    const name = `berth ${new URL(address).origin} ${number}`;
    const isTaken = await new Promise((resolve) => {
      const hold = (/** @type {Lock | null} */ lock) => {
        resolve(lock !== null);
        return lock && new Promise((release) => onAbort(signal, () => release(undefined)));
      };
      // A sandboxed frame may not use locks.
      navigator.locks.request(name, { ifAvailable: true }, hold).catch(() => resolve(true));
    });
    if (isTaken) return true;
  }
  return false;
}

/**
 * Returns true if tabs compete for the connections to this address, and can agree on them. Browsers use HTTP/2 only with TLS, and
 * name the protocol only for the page's own origin, or with `Timing-Allow-Origin`.
 * @param {string} address
 */
export function sharesConnections(address) {
  if (!IN_BROWSER || !globalThis.navigator?.locks) return false;
  const requests = /** @type {PerformanceResourceTiming[]} */ (performance.getEntriesByType("resource"));
  return address.startsWith("http:") || requests.some(({ name, nextHopProtocol }) => name.startsWith(`${address}/`) && nextHopProtocol === "http/1.1");
}

function listen() {
  /** @type {Set<(news: News) => void>} */
  const all = new Set();
  /** @type {(left: boolean) => void} */
  const tell = (left) => {
    isLeft = left;
    for (const observer of Array.from(all)) if (all.has(observer)) observer(left ? "left" : "back");
  };
  globalThis.addEventListener?.("pagehide", () => tell(true));
  globalThis.addEventListener?.("pageshow", () => tell(false));
  globalThis.addEventListener?.("online", () => isLeft || tell(false));
  globalThis.document?.addEventListener("visibilitychange", () => isLeft || document.hidden || tell(false));
  return all;
}
