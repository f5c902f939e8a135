// Presence and broadcasts. A client joins an entity once, however many parts of the page use it. Both need the socket.

import { onAbort } from "./abort.js";
import { transportOf } from "./call.js";
import { REFUSED_PAUSE_MS, mayPass } from "./entry.js";
import { RefusedError, UserChangedError, isolate } from "./errors.js";
import { randomHex, stringifyJson } from "./json.js";
import { Failure } from "./retry.js";
import { Status, watcherOf } from "./status.js";

/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").EntityMethods} Entity */
/** @typedef {import("./index.js").SignalOptions} SignalOptions */
/**
 * @typedef {object} Use A watch of an entity's presence, or of one of its broadcasts.
 * @property {import("./status.js").Watcher<any>} watcher
 * @property {string} [broadcast]
 * @property {unknown} [initial] Set if it shows this client to the others.
 * @property {boolean} [hasUser] True once the token function has told whose `initial` that is.
 * @property {SignalOptions["onRefused"]} onRefused
 */

const VALUE_BYTES_MAX = 1024;
/** The time between two values of a client. The latest one wins. */
const PACE_MS = 50;
/** A gateway takes 30 signals a second, and 60 at once. These leave room for messages that the network delivers in a bunch. */
const SIGNALS_PER_SECOND = 28;
const BURST = 30;

/** @type {WeakMap<Transport, Joins>} */
const joinsOf = new WeakMap();

/**
 * @param {Entity} entity
 * @param {unknown} initial
 * @param {(presence: import("./index.js").Presence) => void} listener
 * @param {SignalOptions} [options]
 */
export function watchPresence(entity, initial, listener, options = {}) {
  if (initial !== undefined) textOf(initial);
  const { join, watcher } = enter(entity, { initial }, listener, options);
  const set = (/** @type {unknown} */ change) => {
    if (initial === undefined) throw new TypeError("a presence without an initial value only looks, and cannot be set");
    if (!watcher.signal.aborted) join.set(change);
  };
  return { set, stop: watcher.stop };
}

/**
 * @param {Entity} entity
 * @param {string} name
 * @param {(broadcast: import("./index.js").Broadcast) => void} listener
 * @param {SignalOptions} [options]
 */
export function watchBroadcasts(entity, name, listener, options = {}) {
  if (typeof name !== "string" || name === "") throw new TypeError("a broadcast needs its name");
  const { join, watcher } = enter(entity, { broadcast: name }, listener, options);
  return { send: (/** @type {unknown} */ data = {}) => !watcher.signal.aborted && join.broadcast(name, textOf(data)), stop: watcher.stop };
}

/**
 * Returns a value with the members of `change`, or `change` itself if they are not both objects.
 * @param {any} value
 * @param {any} change
 */
export function merged(value, change) {
  return [value, change].every((each) => typeof each === "object" && each !== null && !Array.isArray(each)) ? { ...value, ...change } : change;
}

/**
 * @param {Entity} entity
 * @param {Pick<Use, "broadcast" | "initial">} purpose
 * @param {(value: any) => void} listener
 * @param {SignalOptions} options
 */
function enter(entity, purpose, listener, options) {
  const transport = transportOf(entity, "an entity");
  const watcher = watcherOf(transport, listener, options, ["onRefused"]);
  const joins = joinsOf.get(transport) ?? new Joins(transport);
  joinsOf.set(transport, joins);
  const join = joins.of(entity);
  const warn = (/** @type {Error} */ error) => console.warn(`berth: ${entity.kind}/${entity.id} refuses a signal: ${error.message}`);
  join.add({ ...purpose, watcher, onRefused: options.onRefused ?? warn });
  return { join, watcher };
}

/** @param {unknown} value */
function textOf(value) {
  const text = stringifyJson(value);
  if (new TextEncoder().encode(text).length > VALUE_BYTES_MAX) throw new TypeError("a presence or a broadcast may have 1 KiB of JSON");
  // Only a surrogate without its partner is escaped.
  if (/\\ud[89a-f]/.test(text.replaceAll("\\\\", ""))) throw new TypeError("a text has half a character, as when an emoji is cut in two");
  return text;
}

/** The joins of a client, which share the rate of its socket. */
class Joins {
  /** @type {Map<string, Join>} */
  #joins = new Map();
  /** @type {Set<Join>} Those whose value has changed since it was sent, in the order of their turns. */
  #due = new Set();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #allowance = BURST;
  #countedAt = performance.now();

  /** @param {Transport} transport */
  constructor(transport) {
    this.transport = transport;
  }

  /** @param {Entity} entity */
  of({ kind, id }) {
    const key = `${kind}/${id}`;
    const join = this.#joins.get(key) ?? new Join(this, { kind, id }, () => [this.#joins.delete(key), this.#due.delete(join)]);
    this.#joins.set(key, join);
    return join;
  }

  /** @param {Join} join */
  schedule(join) {
    this.#due.add(join);
    if (this.#timer === undefined) this.#sendNext();
  }

  /**
   * Counts a signal, and returns false if a broadcast must be dropped. Values have their own pace, which is below the rate.
   * @param {boolean} isValue
   */
  admit(isValue) {
    const now = performance.now();
    this.#allowance = Math.min(this.#allowance + ((now - this.#countedAt) * SIGNALS_PER_SECOND) / 1000, BURST);
    this.#countedAt = now;
    if (!isValue && this.#allowance < 1) return false;
    this.#allowance -= 1;
    return true;
  }

  #sendNext() {
    const [join] = this.#due;
    this.#timer = join && setTimeout(() => this.#sendNext(), PACE_MS);
    if (this.#due.delete(join)) join.sendValue();
  }
}

class Join {
  #joins;
  #entity;
  #onEnd;
  /** Lets a new socket replace this client's entry. */
  #key = randomHex();
  /** @type {Set<Use>} */
  #uses = new Set();
  /** @type {unknown} */
  #value;
  /** The value that the gateway has. */
  #sent = "null";
  /** @type {Map<string, import("./index.js").Member>} */
  #others = new Map();
  /** @type {import("./index.js").Presence | undefined} */
  #shown;
  #hasWorked = false;
  #status = new Status((connected, cause) => this.#report(connected, cause));
  /** @type {import("./socket.js").Socket | undefined} */
  #socket;
  /** @type {import("./socket.js").Subscription | undefined} */
  #subscription;
  /** @type {ReturnType<typeof setTimeout> | undefined} Repeats a join or a value after a passing refusal. */
  #timer;
  /** @type {(() => void)[]} */
  #stops;

  /**
   * @param {Joins} joins
   * @param {{ kind: string, id: string }} entity
   * @param {() => void} onEnd
   */
  constructor(joins, entity, onEnd) {
    this.#joins = joins;
    this.#entity = entity;
    this.#onEnd = onEnd;
    const { credentials, link, outbox } = joins.transport;
    this.#stops = [credentials.observe((cause) => this.#startOver(cause)), link.hold(() => this.#follow())];
    outbox.ids.seek(entity.id);
    this.#stops.push(outbox.ids.observe((placeholder) => entity.id.includes(placeholder) && [this.#withdraw(), this.#follow()]));
    // The function may have another user by now, whose name the others would see.
    void credentials.check().then(() => this.#follow());
  }

  /** @param {Use} use */
  add(use) {
    this.#uses.add(use);
    if (use.initial !== undefined) this.#change(this.#value === undefined ? use.initial : merged(use.initial, this.#value));
    void this.#joins.transport.credentials.check().then(() => {
      use.hasUser = true;
      if (this.#status.value) use.watcher.report(...this.#status.value);
      if (this.#shown && use.broadcast === undefined) use.watcher.emit(this.#shown);
    });
    onAbort(use.watcher.signal, () => {
      this.#uses.delete(use);
      if (this.#uses.size === 0) this.#close();
      else if ([...this.#uses].every(({ initial }) => initial === undefined)) this.#change(undefined);
    });
  }

  /** @param {unknown} change */
  set(change) {
    this.#change(merged(this.#value, change));
  }

  sendValue() {
    const text = stringifyJson(this.#value ?? null);
    if (this.#subscription === undefined || text === this.#sent) return;
    this.#sent = text;
    this.#joins.admit(true);
    this.#subscription.send(`"presence":${text}`);
  }

  /**
   * @param {string} name
   * @param {string} text
   */
  broadcast(name, text) {
    if (this.#subscription === undefined || !this.#joins.admit(false)) return false;
    this.#subscription.send(`"broadcast":${JSON.stringify(name)},"data":${text}`);
    return true;
  }

  /** @param {unknown} value */
  #change(value) {
    textOf(value ?? null);
    this.#value = value;
    if (this.#subscription) this.#joins.schedule(this);
  }

  #follow() {
    const { socket, failure, isComing, cookieError } = this.#joins.transport.link;
    if (this.#uses.size === 0 || (socket && socket === this.#socket)) return;
    const wasJoined = this.#socket !== undefined;
    this.#withdraw();
    if (cookieError) this.#end(cookieError);
    else if (socket) this.#join(socket);
    else if (failure?.problem && !failure.isRetryable && !failure.renewsToken && !wasJoined && !isComing) this.#end(failure.toError());
    else if (failure && (wasJoined || !isComing)) this.#status.interrupt(failure.toError(), failure.isRoutine);
  }

  /** @param {import("./socket.js").Socket} socket */
  #join(socket) {
    [this.#socket, this.#sent] = [socket, "null"];
    this.#subscription = socket.subscribe({ join: { ...this.#entity, key: this.#key } }, (message) => this.#receive(message));
    this.#joins.schedule(this);
  }

  #withdraw() {
    clearTimeout(this.#timer);
    this.#subscription?.cancel();
    this.#socket = this.#subscription = undefined;
  }

  /** @param {any} message */
  #receive({ others, broadcast, user, data, refused, status, body }) {
    if (others) {
      if (others.reset) this.#others.clear();
      for (const key of others.gone ?? []) this.#others.delete(key);
      for (const member of others.set ?? []) this.#others.set(member.key, member);
      this.#hasWorked = true;
      this.#status.set(true);
      this.#show(others.more ?? 0);
    } else if (refused) {
      if (broadcast === undefined && refused.retry) this.#later(() => [(this.#sent = ""), this.#joins.schedule(this)]);
      const concerned = [...this.#uses].filter((use) => use.broadcast === broadcast && (broadcast ?? use.initial) !== undefined);
      for (const { onRefused } of concerned) isolate(() => onRefused?.(new RefusedError(refused)));
    } else if (broadcast !== undefined) {
      for (const use of this.#uses) if (use.broadcast === broadcast) use.watcher.emit({ user, data });
    } else if (status !== undefined) {
      const failure = Failure.refused({ status, detail: "the gateway has ended the join", ...body });
      if (!mayPass({ status, ...body }, this.#hasWorked)) return this.#end(failure.toError());
      this.#subscription?.cancel();
      this.#subscription = undefined;
      this.#later(() => [this.#withdraw(), this.#follow()]);
      this.#status.interrupt(failure.toError(), false);
    }
  }

  /** @param {() => void} action */
  #later(action) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(action, REFUSED_PAUSE_MS * (1 + Math.random()));
  }

  /** @param {number} unlisted */
  #show(unlisted) {
    const shown = (this.#shown = { others: [...this.#others.values()], unlisted });
    for (const { watcher, broadcast } of this.#uses) if (broadcast === undefined) watcher.emit(shown);
  }

  /** @type {import("./status.js").Report} */
  #report(connected, cause) {
    for (const { watcher } of this.#uses) watcher.report(connected, cause);
    // In an outage, nobody is known to be there.
    if (connected || this.#shown?.others.length === 0) return;
    this.#others.clear();
    this.#show(0);
  }

  /** @param {Error} cause */
  #startOver(cause) {
    this.#withdraw();
    this.#status.stop();
    // An initial value may name its user too. While the token function only throws, that user may come back.
    const initials = [...this.#uses].flatMap(({ initial, hasUser }) => (initial === undefined || hasUser ? [] : [initial]));
    if (cause instanceof UserChangedError) [this.#key, this.#value] = [randomHex(), initials.reduce(merged, undefined)];
    this.#status.set(false, cause);
  }

  /** @param {Error} error */
  #end(error) {
    const uses = [...this.#uses];
    this.#close();
    for (const { watcher } of uses) watcher.end(error);
  }

  #close() {
    if (this.#stops.length === 0) return;
    this.#uses.clear();
    this.#withdraw();
    this.#status.stop();
    this.#stops.splice(0).forEach((stop) => stop());
    this.#onEnd();
  }
}
