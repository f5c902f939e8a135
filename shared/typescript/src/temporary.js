// Makes the temporary ids of optimistic rows, and replaces them once their creations have real ones. This module does no I/O.
//
// A generated id is a prefix and some digits. A temporary id has a placeholder instead of those digits, so replacing text also
// corrects the ids of children, the conditions of queries, and references in bodies.

import { randomHex } from "./json.js";

/**
 * @typedef {object} Creation
 * @property {string} [digits] What the cluster has generated.
 * @property {Promise<void>} [pending] Set until it has its id or has failed.
 */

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
    if (known?.digits !== undefined || known?.pending) return () => {};

    let wake = () => {};
    /** @type {Creation} */
    const creation = { pending: new Promise((resolve) => (wake = resolve)) };
    this.#creations.set(placeholder, creation);
    for (const [oldest, { pending }] of this.#creations) {
      if (this.#creations.size <= CREATIONS_MAX) break;
      if (!pending) this.#creations.delete(oldest);
    }

    return (id) => {
      if (!creation.pending) return;
      creation.pending = undefined;
      creation.digits = id?.slice(this.resolve(prefix).length);
      for (const observer of Array.from(this.#observers)) if (this.#observers.has(observer)) observer(placeholder);
      wake();
    };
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
}
