// Decides when views load their data. Nothing runs in a hidden tab, and a view has one request of each sort in flight.

import { RefusedError } from "./client/index.js";

/**
 * The latest result of a repeated call. After an outage it has both the old data and the error.
 * @template T
 * @typedef {{ data?: T, error?: unknown }} Loaded
 */

/**
 * Runs `start` whenever the tab becomes visible, with a signal that ends when it is hidden. Browsers allow six connections
 * to a host, so streams in hidden tabs would block the visible one.
 * @param {AbortSignal} signal
 * @param {(visible: AbortSignal) => unknown} start
 */
export function whileVisible(signal, start) {
  let visible = new AbortController();
  const follow = () => {
    visible.abort();
    visible = new AbortController();
    if (!document.hidden && !signal.aborted) start(AbortSignal.any([signal, visible.signal]));
  };
  document.addEventListener("visibilitychange", follow, { signal });
  follow();
}

/**
 * Calls `load` every `intervalMs`, and passes each result to `show`.
 * @template T
 * @param {AbortSignal} signal
 * @param {number} intervalMs
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {(loaded: Loaded<T>) => void} show
 */
export function poll(signal, intervalMs, load, show) {
  /** @type {Loaded<T>} */
  let loaded = {};
  whileVisible(signal, async (visible) => {
    while (!visible.aborted) {
      const next = sleep(intervalMs);
      const result = await attempt(load(visible));
      if (visible.aborted) return;
      // Data that the caller may no longer see leaves the page.
      loaded = result.error && !isDenied(result.error) ? { ...loaded, error: result.error } : result;
      show(loaded);
      await next;
    }
  });
}

/**
 * Makes a function that requests a run of `task`. Requests during a run, or in the pause after it, share the next run.
 * @param {AbortSignal} signal
 * @param {number} pauseMs
 * @param {() => Promise<void>} task
 */
export function coalesce(signal, pauseMs, task) {
  let isRunning = false;
  let isDue = false;
  return async () => {
    isDue = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isDue && !signal.aborted) {
        isDue = false;
        await task();
        await sleep(pauseMs);
      }
    } finally {
      isRunning = false;
    }
  };
}

/**
 * Turns a failure into a value.
 * @template T
 * @param {Promise<T>} promise
 * @returns {Promise<Loaded<T>>}
 */
export function attempt(promise) {
  return promise.then(
    (data) => ({ data }),
    (error) => ({ error }),
  );
}

/**
 * True if a credential or a role is missing.
 * @param {unknown} error
 */
export function isDenied(error) {
  return error instanceof RefusedError && (error.status === 401 || error.status === 403);
}

/** @param {number} ms */
export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
