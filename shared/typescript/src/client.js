// Assembles a client, and gives it and its entities their shortcuts.

import { CALL_OPTIONS, Transport, objectOf } from "./call.js";
import { entityOf } from "./entity.js";
import { checkOptions } from "./errors.js";
import { followFeed, readFeed } from "./feed.js";
import { queryAll, queryCall, totalsCall, watchAnswer } from "./query.js";
import { Watches } from "./watch.js";

/** `await` and `JSON.stringify` call these on any object that has them. */
const RESERVED = ["then", "toJSON"];

/**
 * @param {import("./index.js").Options} options
 * @returns {import("./index.js").Client}
 */
export function connect(options) {
  const transport = new Transport(options);
  const watches = new Watches(transport);
  /** @type {(kind: string, id: string) => import("./index.js").EntityMethods} */
  const entity = (kind, id) => {
    const methods = entityOf(transport, watches, kind, id);
    return withShortcuts(methods, methods.execute);
  };
  /** @type {import("./index.js").Client} */
  const client = {
    entity,
    async kinds(limits = {}) {
      checkOptions(limits, CALL_OPTIONS);
      return objectOf((await transport.call({ method: "GET", path: ["kinds"] }, limits)).text, "kinds").kinds;
    },
    query: async (kind, query = {}) => objectOf((await transport.call(queryCall(kind, query), query)).text, "entities"),
    queryAll: (kind, query = {}) => queryAll(transport, kind, query),
    watchQuery: (kind, query, listener, how = {}) => watchAnswer(transport, queryCall(kind, query), "entities", listener, how),
    totals: async (kind, query = {}) => objectOf((await transport.call(totalsCall(kind, query), query)).text, "groups"),
    watchTotals: (kind, query, listener, how = {}) => watchAnswer(transport, totalsCall(kind, query), "groups", listener, how),
    feed: (query = {}) => /** @type {Promise<any>} */ (readFeed(transport, query)),
    followFeed: (query = {}) => /** @type {AsyncGenerator<any, void>} */ (followFeed(transport, query)),
    get sessionToken() {
      return transport.session.isWhole ? transport.session.carry().token : undefined;
    },
    close: () => transport.close(),
  };
  return withShortcuts(client, entity);
}

/**
 * Makes `target.addItem(...rest)` mean `method("add-item", ...rest)`, for each name that the target does not have itself.
 * @template {object} T
 * @param {T} target
 * @param {(name: string, ...rest: any[]) => unknown} method
 * @returns {T}
 */
function withShortcuts(target, method) {
  return new Proxy(target, {
    get(_, name) {
      const isShortcut = typeof name === "string" && /^[a-z][a-zA-Z0-9-]*$/.test(name) && !RESERVED.includes(name);
      if (!isShortcut || name in target) return Reflect.get(target, name);
      return method.bind(undefined, name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`));
    },
  });
}
