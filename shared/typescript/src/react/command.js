// The runs of one component's command, as a store for `useSyncExternalStore`.

import { randomHex } from "../json.js";

/** @typedef {import("../react.js").Outcome} Outcome */
/** @typedef {import("../index.js").CommandOptions} CommandOptions */

export class CommandStore {
  #send;
  /** @type {{ pending: boolean, outcome: Outcome | undefined }} */
  #shown = { pending: false, outcome: undefined };
  /** @type {Set<() => void>} */
  #subscribers = new Set();
  #running = 0;
  /** @type {{ body: unknown, options: CommandOptions } | undefined} */
  #latest;

  /** @param {(body: unknown, options: CommandOptions, isRetry: boolean) => Promise<import("../index.js").Result>} send */
  constructor(send) {
    this.#send = send;
  }

  read = () => this.#shown;

  subscribe = (/** @type {() => void} */ subscriber) => {
    this.#subscribers.add(subscriber);
    return () => void this.#subscribers.delete(subscriber);
  };

  /** @type {(body?: unknown, options?: CommandOptions) => Promise<Outcome>} */
  run = (body, options = {}) => this.#run(body, { ...options, idempotencyKey: options.idempotencyKey ?? randomHex() }, false);

  retry = async () => {
    if (this.#latest === undefined) return undefined;
    const { body, options } = this.#latest;
    // A signal that has ended the first run would end this one at once.
    return this.#run(body, { ...options, signal: options.signal?.aborted ? undefined : options.signal }, true);
  };

  reset = () => {
    this.#latest = undefined;
    this.#show(undefined);
  };

  /**
   * @param {unknown} body
   * @param {CommandOptions} options
   * @param {boolean} isRetry
   */
  async #run(body, options, isRetry) {
    const own = (this.#latest = { body, options });
    this.#running += 1;
    this.#show(undefined);
    /** @type {Outcome} */
    const outcome = await this.#send(body, options, isRetry).catch((error) => ({ ok: false, error }));
    this.#running -= 1;
    this.#show(this.#latest === own ? outcome : this.#shown.outcome);
    return outcome;
  }

  /** @param {Outcome | undefined} outcome */
  #show(outcome) {
    this.#shown = { pending: this.#running > 0, outcome };
    this.#subscribers.forEach((subscriber) => subscriber());
  }
}
