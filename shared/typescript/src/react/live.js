// Turns a watch into a store for `useSyncExternalStore`. Nothing is sent before the first subscription.

/** @typedef {import("../react.js").LiveData<any>} Shown */
/** @typedef {(listener: (data: any) => void, options: import("../index.js").WatchOptions) => import("../index.js").Stop} Watch */

/** @type {Shown} */
export const LOADING = Object.freeze({ data: undefined, loading: true, outage: undefined, error: undefined });

export class LiveStore {
  #watch;
  #shown = LOADING;
  /** @type {Set<() => void>} */
  #subscribers = new Set();
  /** @type {import("../index.js").Stop | undefined} */
  #stop;

  /** @param {Watch} watch */
  constructor(watch) {
    this.#watch = watch;
  }

  read = () => this.#shown;

  subscribe = (/** @type {() => void} */ subscriber) => {
    this.#stop ??= this.#start();
    this.#subscribers.add(subscriber);
    return () => {
      this.#subscribers.delete(subscriber);
      // StrictMode subscribes again at once, and so does a component that replaces another.
      queueMicrotask(() => {
        if (this.#subscribers.size > 0) return;
        this.#stop?.();
        [this.#stop, this.#shown] = [undefined, LOADING];
      });
    };
  };

  notify() {
    this.#subscribers.forEach((subscriber) => subscriber());
  }

  #start() {
    return this.#watch((data) => this.#change({ data, error: undefined }), {
      onStatus: (_, outage) => {
        // A closed client tells only this callback. Every passing cause has a subclass.
        if (outage?.name === "BerthError") this.#end(outage);
        else if (outage !== this.#shown.outage) this.#change({ outage });
      },
      onError: (error) => this.#end(error),
    });
  }

  /** @param {Error} error */
  #end(error) {
    this.#stop = undefined;
    this.#change({ error, outage: undefined });
  }

  /** @param {Partial<Shown>} change */
  #change(change) {
    const { data, outage, error } = { ...this.#shown, ...change };
    this.#shown = { data, outage, error, loading: data === undefined && error === undefined };
    this.notify();
  }
}
