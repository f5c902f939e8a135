// Waits, queues and scopes that end with a signal. This module knows nothing of Berth.

/** The reason with which finished work is aborted. It saves creating an exception for each request. */
export const DONE = new Error("the request is finished");
/** A timer with a longer delay fires at once. */
export const TIMER_MAX_MS = 2 ** 31 - 1;
/** @type {WeakMap<Signal, Set<() => void>>} One listener serves each signal, because Node.js warns of more than ten. */
const waiting = new WeakMap();

/** @typedef {AbortSignal | Lifetime} Signal */

/** A signal that outlives requests. In workerd, an `AbortController` belongs to the request that has created it. */
export class Lifetime {
  aborted = false;
  /** @type {any} */
  reason;

  /** @param {Error} reason */
  abort(reason) {
    if (this.aborted) return;
    [this.aborted, this.reason] = [true, reason];
    waiting.get(this)?.forEach((each) => each());
  }
}

/**
 * Calls `callback` once the signal is aborted, and returns a function that cancels this.
 * @param {Signal} signal
 * @param {() => void} callback
 * @returns {() => void}
 */
export function onAbort(signal, callback) {
  if (signal.aborted) {
    callback();
    return () => {};
  }
  const callbacks = waiting.get(signal) ?? new Set();
  if (!waiting.has(signal)) {
    waiting.set(signal, callbacks);
    if (!(signal instanceof Lifetime)) signal.addEventListener("abort", () => callbacks.forEach((each) => each()), { once: true });
  }
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

/**
 * Returns a controller that is aborted with any of its parents. Abort it when its work is done.
 * @param {(Signal | undefined)[]} parents
 */
export function controllerUnder(parents) {
  const controller = new AbortController();
  for (const parent of parents) {
    if (parent) onAbort(controller.signal, onAbort(parent, () => controller.abort(parent.reason)));
  }
  return controller;
}

/**
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export function unlessAborted(promise, signal) {
  return new Promise((resolve, reject) => {
    promise.then(resolve, reject).finally(onAbort(signal, () => reject(signal.reason)));
  });
}

/**
 * Resolves after `ms`, or as soon as the signal is aborted.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(() => {
      forget();
      resolve();
    }, Math.min(ms, TIMER_MAX_MS));
    const forget = onAbort(signal, () => {
      clearTimeout(timer);
      resolve();
    });
  });
}

/** Gives out a limited number of places, in the order of arrival. */
export class Queue {
  /** The last time that the holder of a place got its final answer. */
  answeredAt = 0;
  #free;
  /** @type {Set<() => void>} */
  #waiting = new Set();
  /** It also sees later additions. A new iterator would first pass over all deleted entries. */
  #next = this.#waiting.values();

  /** @param {number} places */
  constructor(places) {
    this.#free = places;
  }

  tryEnter() {
    if (this.#free === 0) return false;
    this.#free -= 1;
    return true;
  }

  /**
   * Waits for the place of another. Resolves to false once the signal is aborted, or the deadline has passed.
   * @param {() => number} deadline It may move on meanwhile.
   * @param {AbortSignal} signal It is not aborted yet.
   * @returns {Promise<boolean>}
   */
  wait(deadline, signal) {
    return new Promise((resolve) => {
      /** @type {ReturnType<typeof setTimeout> | undefined} */
      let timer;
      const end = (hasPlace = true) => {
        this.#waiting.delete(end);
        clearTimeout(timer);
        forget();
        resolve(hasPlace);
      };
      const check = () => {
        const left = deadline() - performance.now();
        if (left > 0) timer = setTimeout(check, Math.min(left, TIMER_MAX_MS));
        else end(false);
      };
      const forget = onAbort(signal, () => end(false));
      this.#waiting.add(end);
      check();
    });
  }

  leave() {
    if (this.#waiting.size > 0) this.#next.next().value?.();
    else this.#free += 1;
  }
}
