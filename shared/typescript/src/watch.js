// Shares connections among the watches and live queries of a client. Over HTTP/1.1, a browser opens only six connections to a
// host, so with a stream for each, none would be left for commands.

import { onAbort } from "./call.js";
import { Channel } from "./channel.js";
import { checkOptions, isolate } from "./errors.js";
import { FOLLOW_OPTIONS, changesTo } from "./stream.js";

/** @typedef {import("./call.js").Transport} Transport */

const WATCH_OPTIONS = [...FOLLOW_OPTIONS, "onError"];

export class Watches {
  #transport;
  /** @type {Channel[]} */
  #channels = [];

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * @param {import("./channel.js").Subject} subject
   * @param {(value: any) => void} listener
   * @param {import("./index.js").WatchOptions} options
   * @returns {import("./index.js").Stop}
   */
  add(subject, listener, options) {
    checkOptions(options, WATCH_OPTIONS);
    if (typeof listener !== "function") throw new TypeError("a watch needs a function that receives the updates");
    const { signal, onStatus, onError } = options;
    const report = changesTo(onStatus);
    const scope = this.#transport.scope(signal, (closure) => (onStatus ? report(false, closure) : isolate(() => onError?.(closure))));
    const end = (/** @type {Error} */ error) => {
      if (scope.signal.aborted) return;
      scope.abort();
      report(false, error);
      // Without a handler the error is uncaught, so that a watch never stops unnoticed.
      isolate(() => {
        if (!onError) throw error;
        onError(error);
      });
    };
    onAbort(scope.signal, this.#channelFor(subject).add(subject, { listener, report, end }));
    return () => scope.abort();
  }

  /**
   * Returns true if the entity has a watch that has not seen this version.
   * @param {{ kind: string, id: string, version: number }} written
   */
  lack(written) {
    return this.#channels.some((channel) => channel.lacks(written));
  }

  /**
   * Shows a write of this client to the watches of its entity.
   * @param {import("./index.js").Update} update
   */
  show(update) {
    this.#channels.forEach((channel) => channel.show(update));
  }

  /** @param {import("./channel.js").Subject} subject */
  #channelFor(subject) {
    const found = this.#channels.find((each) => each.has(subject)) ?? this.#channels.find((each) => each.hasRoomFor(subject));
    if (found) return found;
    const channel = new Channel(this.#transport);
    this.#channels.push(channel);
    return channel;
  }
}
