// Explains why an event happened. An event names the message that caused it and the entity that sent it. An answer and the
// result of a call have the name of the message or call that they end.

import { h } from "./dom.js";
import { verbatim } from "./notices.js";
import { entityLink, senderOf } from "./routes.js";

/**
 * @import { Child } from "./dom.js"
 * @typedef {{ causation?: string, principal?: string }} Caused
 * @typedef {object} Origin
 * @property {"message" | "answer" | "own"} sort "own" is the result of a call, or a message to itself; events do not say which.
 * @property {string} from The entity that has sent it.
 * @property {string} key The entity whose decision began the exchange.
 * @property {string} version That entity's version after the decision.
 */

/**
 * Reads the cause of an event of the entity `key`. The result is null unless that is a message or a call.
 * @param {string} key
 * @param {Caused} event
 * @returns {Origin | null}
 */
export function originOf(key, { causation = "", principal = "" }) {
  const sender = senderOf(causation);
  if (!sender) return null;
  const from = principal.startsWith("entity:") ? principal.slice("entity:".length) : sender.key;
  const sort = from !== sender.key ? "answer" : from === key ? "own" : "message";
  return { sort, from, key: sender.key, version: sender.version };
}

/**
 * Shows who or what has caused an event of the entity `key`.
 * @param {string} key
 * @param {Caused} event
 * @returns {Child}
 */
export function causeOf(key, event) {
  const origin = originOf(key, event);
  if (!origin) {
    const { causation, principal } = event;
    if (causation === "created") return "Begins above the versions of forgotten entities";
    if (causation === "expired") return "Expired";
    if (causation === "undeleted") return principal ? ["Undeleted by ", verbatim(principal)] : "Undeleted";
    return causation ? ["Message ", verbatim(causation)] : principal && ["By ", verbatim(principal)];
  }
  const { sort, from, version } = origin;
  const href = entityLink(origin.key, { version });
  if (sort === "message") return ["Message from ", h("a", { href }, verbatim(from), ` at version ${version}`)];
  const earlier = h("a", { href }, `version ${version}`);
  return sort === "answer"
    ? ["Answer from ", h("a", { href: entityLink(from) }, verbatim(from)), " to the message of ", earlier]
    : ["Result of the call, or message to itself, of ", earlier];
}
