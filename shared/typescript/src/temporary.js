// Makes the temporary ids of optimistic rows, and replaces them once their creations have real ones. This module does no I/O.
//
// A generated id is a prefix and some digits. A temporary id has a placeholder instead of those digits, so replacing text also
// corrects the ids of children, the conditions of queries, and references in bodies.

import { randomHex } from "./json.js";

/**
 * @typedef {object} Creation
 * @property {string} [digits] What the cluster has generated.
 * @property {Promise<void>} [pending] Set until it has its id or has failed.
 * @property {() => void} wake Resolves `pending`.
 * @property {boolean} isForeign True if another page has made it, and this one only looks up its id.
 * @property {boolean} [isStored] True if a foreign one is still in the outbox, so that it may yet succeed.
 */
/** @typedef {Pick<Creation, "digits" | "isStored">} Found */

/** All tabs begin their placeholders alike, so that one from before a reload is never taken for a real id. */
const MARK = "7e3b0a41d9c6";
const PLACEHOLDER = new RegExp(`${MARK}[0-9a-f]{20}`, "g");
/** Beyond this, a client forgets its oldest creation that has ended. */
const CREATIONS_MAX = 10_000;

/** The key under which the options of a creation may hold its placeholder, which a repetition keeps. */
export const PLACEHOLDER_OF = Symbol("placeholder");

export function newPlaceholder() {
  return MARK + randomHex().slice(MARK.length);
}

/** @param {string} text */
export function hasPlaceholder(text) {
  return text.search(PLACEHOLDER) >= 0;
}

export class TemporaryIds {
  /** @type {((placeholder: string) => Promise<Found>) | undefined} Asks the stored outbox. It never throws. */
  lookUp;
  /** @type {Map<string, Creation>} By placeholder, oldest first. */
  #creations = new Map();
  /** @type {Set<(placeholder: string) => void>} */
  #observers = new Set();

  /**
   * Notes a creation. The returned function takes its id, or nothing if it has failed. Only its first call counts.
   * @param {string} placeholder
   * @param {string} prefix
   * @returns {(id?: string) => void}
   */
  begin(placeholder, prefix) {
    const known = this.#creations.get(placeholder);
    if (known?.digits !== undefined || (known?.pending && !known.isForeign)) return () => {};

    // Calls may already wait for a creation that is only now restored.
    const creation = known?.pending ? known : this.#add(placeholder);
    creation.isForeign = false;
    return (id) => this.#end(placeholder, creation, { digits: id?.slice(this.resolve(prefix).length) });
  }

  /**
   * Looks up the temporary ids that a text has from other pages. Their creations count as pending meanwhile.
   * @param {string} text
   * @param {boolean} [asksAgain] Also looks for those that were not found before.
   */
  seek(text, asksAgain = false) {
    if (!this.lookUp) return;
    for (const placeholder of text.match(PLACEHOLDER) ?? []) {
      const known = this.#creations.get(placeholder);
      if (known && !(asksAgain && known.isForeign && !known.pending && known.digits === undefined)) continue;

      const creation = this.#add(placeholder);
      void this.lookUp(placeholder).then((found) => creation.isForeign && this.#end(placeholder, creation, found));
    }
  }

  /**
   * Returns the text with the real ids that are known.
   * @param {string} text
   */
  resolve(text) {
    return text.replace(PLACEHOLDER, (placeholder) => this.#creations.get(placeholder)?.digits ?? placeholder);
  }

  /**
   * Returns the creations without a real id that the text refers to.
   * @param {string} text
   */
  awaitedBy(text) {
    const creations = (text.match(PLACEHOLDER) ?? []).flatMap((each) => this.#creations.get(each) ?? []);
    return creations.filter(({ digits }) => digits === undefined);
  }

  /**
   * Calls `observer` whenever a creation gets its id or fails, and returns the function that cancels this.
   * @param {(placeholder: string) => void} observer
   */
  observe(observer) {
    this.#observers.add(observer);
    return () => void this.#observers.delete(observer);
  }

  /** @param {string} placeholder */
  #add(placeholder) {
    /** @type {Creation} */
    const creation = { isForeign: true, wake() {} };
    creation.pending = new Promise((resolve) => (creation.wake = resolve));
    this.#creations.set(placeholder, creation);

    for (const [oldest, { pending }] of this.#creations) {
      if (this.#creations.size <= CREATIONS_MAX) break;
      if (!pending) this.#creations.delete(oldest);
    }
    return creation;
  }

  /**
   * @param {string} placeholder
   * @param {Creation} creation
   * @param {Found} found
   */
  #end(placeholder, creation, found) {
    if (!creation.pending) return;
    Object.assign(creation, found, { pending: undefined });
    for (const observer of Array.from(this.#observers)) if (this.#observers.has(observer)) observer(placeholder);
    creation.wake();
  }
}
