// Turns a watch into a store for `useSyncExternalStore`. Nothing is sent before the first subscription.

import { RENDERS, defer } from "../batch.js";
import { RefusedError } from "../errors.js";
import { CREDENTIALS } from "../session.js";

/** @typedef {import("../session.js").Credentials} Credentials */
/** @typedef {import("../react.js").LiveData<any>} Shown */
/** @typedef {(listener: (data: any) => void, options: import("../index.js").WatchOptions) => import("../index.js").Stop} Watch */

/** The least pause before a watch that was refused starts again. */
export const REFUSED_PAUSE_MS = 2000;

/** @type {Shown} */
export const LOADING = Object.freeze({ data: undefined, loading: true, outage: undefined, error: undefined });

/**
 * Returns the credentials of a client or an entity. A stand-in in an application's tests has none.
 * @param {any} owner
 * @returns {Credentials | undefined}
 */
export function credentialsOf(owner) {
  return owner?.[CREDENTIALS];
}

export class LiveStore {
  #watch;
  #credentials;
  #shown = LOADING;
  /** @type {Set<() => void>} */
  #subscribers = new Set();
  /** @type {import("../index.js").Stop | undefined} */
  #stop;
  /** @type {(() => void) | undefined} It outlives a watch that has ended, whose last data stays. */
  #stopObserving;
  /** True once the data was dropped. A component's `initial` was read for the previous user too. */
  #hasDropped = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /**
   * @param {Watch} watch
   * @param {Credentials | undefined} credentials
   */
  constructor(watch, credentials) {
    this.#watch = watch;
    this.#credentials = credentials;
  }

  read = () => this.#shown;

  hasDropped = () => this.#hasDropped;

  subscribe = (/** @type {() => void} */ subscriber) => {
    this.#stop ??= this.#start();
    this.#stopObserving ??= this.#credentials?.observe(() => this.#drop());
    this.#subscribers.add(subscriber);
    // The component may have been mounted for the next user.
    if (this.#shown.data !== undefined) void this.#credentials?.check();
    return () => {
      this.#subscribers.delete(subscriber);
      // StrictMode subscribes again at once, and so does a component that replaces another.
      queueMicrotask(() => {
        if (this.#subscribers.size > 0) return;
        clearTimeout(this.#timer);
        this.#stop?.();
        this.#stopObserving?.();
        [this.#stop, this.#stopObserving, this.#shown, this.#hasDropped] = [undefined, undefined, LOADING, false];
      });
    };
  };

  notify() {
    this.#subscribers.forEach((subscriber) => defer(RENDERS, subscriber));
  }

  #start() {
    clearTimeout(this.#timer);
    return this.#watch((data) => this.#receive(data), {
      onStatus: (_, outage) => {
        // A closed client tells only this callback. Every passing cause has a subclass.
        if (outage?.name === "BerthError") this.#end(outage);
        else if (outage?.name !== "UserChangedError" && outage !== this.#shown.outage) this.#change({ outage });
      },
      onError: (error) => this.#end(error),
    });
  }

  /** @param {any} data With `loading`, it is a preview, which replaces neither real data nor an error. */
  #receive(data) {
    if (!data?.loading || this.#shown.loading) this.#change({ data, error: undefined });
  }

  #drop() {
    this.#hasDropped = true;
    // The next user may be allowed what the previous one was refused.
    this.#stop ??= this.#start();
    this.#change({ data: undefined, outage: undefined, error: undefined });
  }

  /** @param {Error} error */
  #end(error) {
    this.#stop = undefined;
    const status = error instanceof RefusedError ? error.status : undefined;
    // Nothing announces a new right, a fresh token or a deployment, so the watch asks again unless the client is closed.
    if (error.name !== "BerthError") {
      this.#timer = setTimeout(() => (this.#stop ??= this.#start()), REFUSED_PAUSE_MS * (1 + Math.random()));
      /** @type {any} */ (this.#timer).unref?.();
    }
    this.#hasDropped ||= status === 403 && this.#shown.data !== undefined;
    this.#change({ error, outage: undefined, ...((status === 403 || this.#shown.loading) && { data: undefined }) });
  }

  /** @param {Partial<Shown>} change */
  #change(change) {
    const { data, outage, error } = { ...this.#shown, ...change };
    this.#shown = { data, outage, error, loading: (data === undefined || data?.loading === true) && error === undefined };
    this.notify();
  }
}
