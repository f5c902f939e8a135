// Holds a client's commands until they have ended. It gives each its place in a queue, bounds those that wait through outages, and
// tells optimistic lists of them. This module does no I/O: turn.js has the rules of a queue, and delivery.js sends.

import { NotSentError } from "./errors.js";
import { IN_BROWSER } from "./lifecycle.js";
import { TemporaryIds, hasPlaceholder } from "./temporary.js";
import { Line, Turn } from "./turn.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./optimistic.js").Expected} Expected */

/** The key under which the options of a command say that it is a hook's. Without a limit of its own, that waits through outages. */
export const OF_HOOK = Symbol("of a hook");
/** The key under which they may hold a function that returns the idempotency key to use if a 403 is stored under the present one. */
export const NEXT_KEY = Symbol("next key");
const COMMANDS_MAX = 1000;
const BYTES_MAX = 8 * 1024 * 1024;
/** The shortest time for which a cluster may keep idempotency keys. */
const KEY_SECONDS_MIN = 60;

export class Outbox {
  /** The number of commands that have not ended. */
  unsent = 0;
  /** How long the cluster keeps idempotency keys, as far as a gateway has told. */
  keySeconds = KEY_SECONDS_MIN;
  /** @type {Set<Expected>} The commands and creations that have not ended, in the order of their calls. */
  expected = new Set();
  ids = new TemporaryIds();
  #bytes = 0;
  #ordered;
  #servesPage = IN_BROWSER;
  /** @type {Map<string, Line>} No queue is empty. */
  #lines = new Map();
  /** @type {Map<string, number>} For each family, the number of its entities that have a queue of their own. */
  #divided = new Map();
  /** @type {Map<(command: Expected) => void, string>} The optimistic lists, with their kinds. */
  #lists = new Map();

  /** @param {import("./index.js").Options["ordered"]} ordered */
  constructor(ordered = true) {
    if (![true, false, "family", "entity"].includes(ordered)) throw new TypeError('ordered must be true, false, "family" or "entity"');
    this.#ordered = ordered;
    this.ids.observe((placeholder) => this.#rename(placeholder));
  }

  /** True in a browser, and from the first watch or hook on. */
  get servesPage() {
    return this.#servesPage;
  }

  /** The default of each call. */
  get isOrdered() {
    return this.#ordered !== false;
  }

  /** A server would otherwise run the commands of a whole tenant one at a time. */
  get ordersFamilies() {
    return this.#ordered === "family" || (this.#ordered !== "entity" && this.#servesPage);
  }

  /** Notes a watch or a hook. */
  notePage() {
    this.#servesPage = true;
  }

  /**
   * Returns the id under which optimistic lists show an entity. A child keeps its whole temporary id until it has a real one.
   * @param {string} id
   */
  shownId(id) {
    const real = this.ids.resolve(id);
    return hasPlaceholder(real) ? id : real;
  }

  /**
   * Counts a command until the returned function is called.
   * @param {Call} call
   * @param {boolean} isOfHook
   */
  admit({ body = "" }, isOfHook) {
    const bytes = new TextEncoder().encode(body).length;
    if (isOfHook && this.unsent > 0 && (this.unsent >= COMMANDS_MAX || this.#bytes + bytes > BYTES_MAX)) {
      throw new NotSentError("the outbox is full; it holds 1,000 commands, with 8 MiB in all");
    }
    this.unsent += 1;
    this.#bytes += bytes;
    return () => {
      this.unsent -= 1;
      this.#bytes -= bytes;
    };
  }

  /**
   * Returns the place of a command, or nothing for a creation that needs none.
   * @param {Call} call
   * @param {boolean} isRepetition True if an earlier call with the same key may have been applied.
   */
  enter(call, isRepetition) {
    const [entity, family, { latest }] = [call.entity && this.ids.resolve(call.entity), this.ids.resolve(call.family ?? ""), call];
    // Commands that were made before the client's first watch must not be overtaken.
    const isFamily = this.ordersFamilies && !this.#divided.has(family);
    if (!isFamily && entity === undefined) return undefined;
    return new Turn(this.#lineOf(isFamily ? family : /** @type {string} */ (entity), family, isFamily), entity, latest, isRepetition);
  }

  /**
   * Moves an anonymous command out of the way of those that wait for their user's return.
   * @param {Turn} turn
   */
  setApart(turn) {
    const { name, family, isFamily } = turn.line;
    if (!turn.hasLeft) turn.moveTo(this.#lineOf(`anonymous ${name}`, family, isFamily));
  }

  /**
   * Tells a list of each command of its kind, whenever that has news. Returns the function that cancels this.
   * @param {string} kind
   * @param {(command: Expected) => void} list
   */
  observe(kind, list) {
    this.#lists.set(list, kind);
    return () => void this.#lists.delete(list);
  }

  /** @param {string} kind */
  isObserved(kind) {
    return [...this.#lists.values()].includes(kind);
  }

  /** @param {Expected} command */
  announce(command) {
    if (command.hasEnded) this.expected.delete(command);
    else this.expected.add(command);
    for (const [list, kind] of this.#lists) if (kind === command.kind) list(command);
  }

  /**
   * @param {string} name
   * @param {string} family
   * @param {boolean} isFamily
   */
  #lineOf(name, family, isFamily) {
    const known = this.#lines.get(name);
    if (known) return known;
    /** @type {Line} */
    const line = new Line(name, family, isFamily, () => this.#unlist(line));
    this.#list(line);
    return line;
  }

  /** @param {Line} line */
  #list(line) {
    this.#lines.set(line.name, line);
    if (!line.isFamily) this.#divided.set(line.family, (this.#divided.get(line.family) ?? 0) + 1);
  }

  /** @param {Line} line */
  #unlist({ name, family, isFamily }) {
    this.#lines.delete(name);
    const entities = (this.#divided.get(family) ?? 0) - (isFamily ? 0 : 1);
    if (entities > 0) this.#divided.set(family, entities);
    else this.#divided.delete(family);
  }

  /**
   * Gives queues and expected effects the real id of a creation, so that later commands to that id come behind them.
   * @param {string} placeholder
   */
  #rename(placeholder) {
    // Only optimistic lists reveal temporary ids, and a server may have thousands of queues.
    if (!this.#servesPage) return;
    for (const command of this.expected) if (command.id?.includes(placeholder)) command.id = this.shownId(command.id);

    for (const line of [...this.#lines.values()].filter(({ name }) => name.includes(placeholder))) {
      const [name, family] = [this.ids.resolve(line.name), this.ids.resolve(line.family)];
      if (this.#lines.has(name)) continue;
      this.#unlist(line);
      this.#list(Object.assign(line, { name, family }));
    }
  }
}

/**
 * Names the family of an entity, or of the ids with a prefix. New roots have no family yet, so they share the name of their kind.
 * @param {string} kind
 * @param {{ id?: string, prefix?: string }} target
 */
export function familyOf(kind, { id, prefix = "" }) {
  const [root] = kind.split(".");
  if (root !== kind) return `${root}/${String(id ?? prefix).split("/")[0]}`;
  return id === undefined ? kind : `${kind}/${id}`;
}
