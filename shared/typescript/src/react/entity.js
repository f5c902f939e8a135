// The state of an entity that all components share: the watched one, with the expected effects of unfinished commands.

import { isolate } from "../errors.js";
import { LiveStore, credentialsOf } from "./live.js";

/** @typedef {import("../index.js").EntityMethods} EntityMethods */
/** @typedef {import("./live.js").Shown} Shown */
/** @typedef {(state: unknown) => unknown} Expect */
/**
 * @typedef {object} Expected The effect of a command.
 * @property {Expect} expect
 * @property {boolean} isUnsure True if the watch may show the effect before the command's answer, as over HTTP or after a lost one.
 * @property {number} [acceptedAs] The version from which on states have the effect.
 * @property {boolean} hasEnded
 */

/** @type {WeakMap<EntityMethods, EntityStore>} A client has one object for each entity. */
const stores = new WeakMap();

export class EntityStore {
  #live;
  #credentials;
  /** @type {Set<Expected>} In the order of the commands. */
  #expected = new Set();
  /**
   * @type {{ version: number, history?: string, state?: unknown } | undefined} The state to which the effects are added. While an
   * effect is unsure, it does not follow the watch, or that effect could count twice.
   */
  #base;
  /** @type {{ live: Shown, shown: Shown } | undefined} React needs the same object while nothing has changed. */
  #cache;

  /** @param {EntityMethods} entity */
  static of(entity) {
    if (typeof entity?.watch !== "function") throw new TypeError('a hook needs an entity, such as berth.entity("cart", id)');
    const store = stores.get(entity) ?? new EntityStore(entity);
    stores.set(entity, store);
    return store;
  }

  /** @param {EntityMethods} entity */
  constructor(entity) {
    this.#credentials = credentialsOf(entity);
    // This keeps the entity alive. Otherwise the client would forget it, and a mounted component would get a new store.
    this.#live = new LiveStore((listener, options) => entity.watch(listener, options), this.#credentials);
    this.subscribe = this.#live.subscribe;
    this.hasDropped = this.#live.hasDropped;
  }

  read = () => {
    const live = this.#live.read();
    if (this.#expected.size === 0 || this.#base === undefined) return live;
    if (this.#cache?.live !== live) {
      this.#advance();
      const { version, history, state } = this.#base ?? live.data;
      const data = { version, history, state, optimistic: false };
      for (const { expect, hasEnded, acceptedAs = Infinity } of this.#expected) {
        data.optimistic ||= !hasEnded;
        if (version < acceptedAs) isolate(() => void (data.state = expect(data.state)));
      }
      this.#cache = { live, shown: { ...live, data, loading: false } };
    }
    return this.#cache.shown;
  };

  /**
   * Runs a command, and shows its expected effect until it ends. By then, the watch has the real one.
   * @param {(progress: import("../call.js").Progress) => Promise<import("../index.js").Result>} command
   * @param {Expect} [expect]
   */
  async during(command, expect) {
    // The first state may already have the effect, so nothing is expected before it.
    /** @type {Expected | undefined} */
    const own = expect && this.#live.read().data ? { expect, isUnsure: false, hasEnded: false } : undefined;
    if (own) {
      this.#advance();
      this.#expected.add(own);
      this.#changed();
    }
    const forget = () => {
      this.#expected.clear();
      this.#base = undefined;
      this.#changed();
    };
    const stopObserving = own && this.#credentials?.observe(forget);
    try {
      const result = await command((news) => own && this.#note(own, news));
      const isNewer = result.ok && result.state !== undefined && this.#base !== undefined && result.version > this.#base.version;
      // This state has no effect of a later command.
      if (isNewer && (!own || this.#expected.has(own))) this.#base = result;
      return result;
    } finally {
      stopObserving?.();
      if (own) own.hasEnded = true;
      if (own && own.acceptedAs === undefined) this.#expected.delete(own);
      this.#advance();
      this.#changed();
    }
  }

  /**
   * @param {Expected} own
   * @param {import("../call.js").News} news
   */
  #note(own, { isUnsure = false, version, isReplaced }) {
    this.#advance();
    own.acceptedAs ??= version;
    own.isUnsure = isUnsure && own.acceptedAs === undefined;
    if (!isReplaced) return;
    this.#expected.delete(own);
    this.#changed();
  }

  /** Moves the base to the newest state, unless that may have an effect of which the client does not know yet. */
  #advance() {
    const isFrozen = [...this.#expected].some(({ isUnsure }) => isUnsure);
    if (!isFrozen) this.#base = this.#live.read().data ?? (this.#expected.size > 0 ? this.#base : undefined);
    for (const each of this.#expected) {
      if (each.hasEnded && (!isFrozen || (each.acceptedAs ?? 0) <= (this.#base?.version ?? 0))) this.#expected.delete(each);
    }
  }

  #changed() {
    this.#cache = undefined;
    this.#live.notify();
  }
}
