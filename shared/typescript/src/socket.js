// One WebSocket to a gateway, in the protocol `berth.1`. It matches answers and updates to their ids. It never reconnects or
// retries: link.js and delivery.js do that.

import { onAbort } from "./abort.js";
import { batch } from "./batch.js";
import { messageOf } from "./errors.js";
import { outsideTrace } from "./http.js";
import { Failure } from "./retry.js";
import { messageReader, patchReader } from "./wire.js";

/** @typedef {import("./http.js").Answer} Answer */
/** @typedef {import("./session.js").Grant} Grant */
/**
 * @typedef {object} Owner
 * @property {() => Promise<void> | undefined} confirm Notices a change of the user before data is passed on.
 * @property {import("./outbox.js").Outbox} outbox
 * @property {() => void} onOpen
 * @property {(failure: Failure, code?: number) => void} onLoss Called once, when the socket takes nothing new any more.
 * @property {() => void} onActivity
 */
/**
 * @typedef {object} Extras
 * @property {boolean} [behind]
 * @property {number[]} [settle] The ids of live queries.
 * @property {import("./call.js").Progress} [progress]
 * @property {() => void} [onStored] Called when a command with `until` begins to wait.
 */
/** @typedef {(outcome: Answer | typeof HELD | Failure) => void} Finish */
/** @typedef {Extras & { bytes: number, isCommand: boolean, finish: Finish, settling?: Promise<void> }} Pending */
/** @typedef {{ id: number, send: (members: string) => void, cancel: () => void }} Subscription */

/** The gateway has not started the request, so it can be sent again. */
export const HELD = Symbol("held");
const PROTOCOL = "berth.1";
/** The gateway's limits on unanswered requests. */
const REQUESTS_MAX = 128;
const BODIES_BYTES_MAX = 2 * 1024 * 1024;
const BODY_BYTES_MAX = 1024 * 1024;
/** Longer paths go by HTTP, which refuses them without ending anything else. */
const PATH_LENGTH_MAX = 8192;
/** Updates that are gathered go to the page after this time without an awaited one. */
const GATHER_MAX_MS = 2000;
/** A shorter message comes in one piece, and is sent in no time. */
const PART_BYTES = 16 * 1024;

export class Socket {
  /** True from the gateway's answer to the first token until the socket is retired. */
  isOpen = false;
  /** True once the gateway has agreed to the upgrade. */
  isUpgraded = false;
  heardAt = performance.now();
  /** When data last arrived, other than the gateway's signs of life. */
  movedAt = -Infinity;
  /** When it is time to look for a newer token. */
  renewAt = Infinity;
  /** @type {string | undefined} The gateway's name for the user. */
  principal;
  /** True if the gateway may take the user from a cookie, even though the handshake had none. */
  readsCookies = false;
  /** @type {string | undefined} The latest token to which the gateway has given that name. */
  confirmedToken;
  /** @type {(string | undefined)[]} The tokens that await their greetings, oldest first. */
  #unconfirmed = [];
  #owner;
  #webSocket;
  #isRetired = false;
  #hasEnded = false;
  #ids = 0;
  #bytes = 0;
  /** @type {Map<number, Pending>} */
  #requests = new Map();
  /** @type {Map<number, (message: any) => void>} */
  #subscriptions = new Map();
  /** @type {any[]} The messages that wait for `confirm`, and those behind them. Marks bound it. */
  #inbox = [];
  /** @type {import("./index.js").Problem | undefined} Why the gateway is about to close the socket. */
  #problem;
  /** @type {string[]} The features that it uses. */
  #features = [];
  /** @type {Map<number, (isSettled: boolean) => void>} The accepted commands that wait for a frame. */
  #settling = new Map();
  /** @type {{ awaited: Set<number>, messages: any[], timer?: ReturnType<typeof setTimeout> } | undefined} */
  #gathering;

  /**
   * @param {string} address
   * @param {Grant} grant
   * @param {Owner} owner
   */
  constructor(address, grant, owner) {
    this.address = address;
    this.grant = grant;
    this.#owner = owner;
    const webSocket = (this.#webSocket = new WebSocket(`${address.replace(/^http/, "ws")}/v1/socket`, PROTOCOL));
    webSocket.addEventListener("open", () => {
      this.isUpgraded = true;
      this.authenticate(this.grant);
    });
    const read = messageReader();
    webSocket.addEventListener("message", ({ data }) => {
      this.heardAt = performance.now();
      try {
        const message = read(data);
        if (!message?.ping && !message?.pong) this.movedAt = this.heardAt;
        if (message) this.#enqueue(message);
        else this.#prolongGathering();
      } catch (error) {
        this.#refuse(error);
      }
    });
    webSocket.addEventListener("close", ({ code }) => this.#enqueue({ [CLOSED]: code }));
    // Some versions of Node.js report no `close` after a failed upgrade.
    webSocket.addEventListener("error", () => this.isUpgraded || this.#enqueue({ [CLOSED]: 1006 }));
  }

  get isBusy() {
    return this.#requests.size > 0;
  }

  get ordersFamilies() {
    return this.#features.includes("family");
  }

  get hasFrames() {
    return this.#features.includes("frames");
  }

  get isGathering() {
    return this.#gathering !== undefined;
  }

  /** The bytes of unanswered bodies, if they are enough to delay a further request. */
  get bytesAhead() {
    return Math.max(this.#bytes - PART_BYTES, 0);
  }

  /** Ends a socket that has been silent for too long. */
  expire() {
    this.end(new Failure("lost", `the socket at ${this.address} has not answered in time`), 1006);
  }

  /** @param {Grant} grant */
  authenticate(grant) {
    this.grant = grant;
    this.#unconfirmed.push(grant.token);
    this.#send(JSON.stringify({ auth: grant.token?.trim() || null }));
  }

  ping() {
    this.#send('{"ping":true}');
  }

  /** @param {import("./http.js").Prepared} request */
  hasRoomFor({ path, body }) {
    const bytes = bytesOf(body);
    const isSmall = bytes <= BODY_BYTES_MAX && path.length <= PATH_LENGTH_MAX;
    return isSmall && this.#requests.size < REQUESTS_MAX && this.#bytes + bytes <= BODIES_BYTES_MAX;
  }

  /**
   * Throws a `Failure` if the socket ends first, and the signal's reason if that is aborted.
   * @param {import("./http.js").Prepared} request
   * @param {Extras} extras
   * @param {AbortSignal} signal
   * @returns {Promise<Answer | typeof HELD>}
   */
  request({ method, path, headers, body }, extras, signal) {
    return new Promise((resolve, reject) => {
      const [id, bytes] = [(this.#ids += 1), bytesOf(body)];
      /** @type {Finish} */
      const finish = (outcome) => {
        forget();
        if (outcome instanceof Failure) reject(outcome);
        else resolve(outcome);
      };
      /** @type {Pending} */
      const pending = { ...extras, bytes, isCommand: headers.has("idempotency-key"), finish };
      this.#requests.set(id, pending);
      this.#bytes += bytes;
      const { behind, settle } = extras;
      const envelope = JSON.stringify({ id, method, path, headers: Object.fromEntries(headers), behind: behind || undefined, settle });
      this.#send(body === undefined ? envelope : `${envelope.slice(0, -1)},"body":${body}}`);
      const forget = onAbort(signal, () => {
        reject(signal.reason);
        // A command cannot be taken back, so it keeps its room until its answer comes.
        if (pending.isCommand) return;
        this.#send(JSON.stringify({ id, cancel: true }));
        this.#release(id);
      });
    });
  }

  /**
   * Begins a watch or a join.
   * @param {object} members
   * @param {(message: any) => void} receive An update has a whole state or result, and `isFramed` says whether it came in a frame.
   * @returns {Subscription}
   */
  subscribe(members, receive) {
    const id = (this.#ids += 1);
    const complete = patchReader();
    this.#subscriptions.set(id, (message) => receive(message.update ? { ...message, update: complete(message.update) } : message));
    this.#send(this.#owner.outbox.ids.resolve(JSON.stringify({ id, ...members })));
    return {
      id,
      send: (text) => void (this.#subscriptions.has(id) && this.#send(`{"id":${id},${text}}`)),
      cancel: () => {
        if (this.#subscriptions.delete(id)) this.#send(JSON.stringify({ id, cancel: true }));
        this.#gathering?.awaited.delete(id);
      },
    };
  }

  /**
   * Keeps updates back until each of these watches has one. A page would otherwise show new data beside that of its last socket.
   * @param {number[]} ids
   */
  gather(ids) {
    if (ids.length === 0) return;
    this.#gathering = { awaited: new Set(ids), messages: [] };
  }

  /**
   * Ends all subscriptions, and closes the socket once its commands are answered.
   * @param {Failure} failure
   */
  retire(failure) {
    for (const id of this.#subscriptions.keys()) this.#send(JSON.stringify({ id, cancel: true }));
    this.#lose(failure);
    for (const [id, pending] of this.#requests) if (!pending.isCommand) this.#finish(id, HELD);
    if (!this.isBusy) this.end(failure);
  }

  /**
   * Closes the socket, and fails its requests.
   * @param {Failure} failure
   * @param {number} [code]
   */
  end(failure, code) {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#webSocket.close();
    this.#lose(failure, code);
    // Whatever has ended the socket, a request on it may have run.
    const lost = Object.assign(new Failure("lost", failure.message), { isRoutine: failure.isRoutine });
    for (const id of this.#requests.keys()) this.#finish(id, lost);
  }

  /**
   * @param {Failure} failure
   * @param {number} [code]
   */
  #lose(failure, code) {
    if (this.#isRetired) return;
    [this.#isRetired, this.isOpen] = [true, false];
    this.#subscriptions.clear();
    this.#endGathering();
    this.#settling.forEach((settle) => settle(false));
    // States may now come by another way than the answers.
    this.#requests.forEach(({ progress }) => progress?.({ isUnsure: true }));
    this.#owner.onLoss(failure, code);
  }

  /** @param {string} text */
  #send(text) {
    if (this.#webSocket.readyState === WebSocket.OPEN) this.#webSocket.send(text);
  }

  /** @param {any} message */
  #enqueue(message) {
    if (this.#inbox.push(message) === 1) outsideTrace(() => void this.#work());
  }

  async #work() {
    while (this.#inbox.length > 0) {
      const confirming = this.#inbox.some(({ id, updates, frame }) => updates || frame || this.#subscriptions.has(id)) && this.#owner.confirm();
      if (confirming) await confirming;
      for (const message of this.#inbox) if (!this.#hasEnded && !this.#gathers(message)) this.#handleTogether([message]);
      this.#inbox = [];
    }
    this.#owner.onActivity();
  }

  /**
   * Returns true if it has taken the message.
   * @param {any} message
   */
  #gathers(message) {
    if (this.#gathering === undefined) return false;
    const { awaited, messages, timer } = this.#gathering;
    // An answer must not overtake its `stored`, whose updates would then belong to no request.
    const follows = messages.some(({ id, stored }) => stored !== undefined && id === message.id);
    const updates = message.frame ?? message.updates ?? (message.update && [message]) ?? (follows && []);
    if (!Array.isArray(updates)) return false;
    messages.push(message);
    const arrivals = updates.filter((update) => awaited.delete(update?.id));
    if (awaited.size === 0) this.#endGathering();
    else if (arrivals.length > 0 || timer === undefined) this.#prolongGathering();
    return true;
  }

  #prolongGathering() {
    if (this.#gathering === undefined) return;
    clearTimeout(this.#gathering.timer);
    this.#gathering.timer = setTimeout(() => this.#endGathering(), GATHER_MAX_MS);
  }

  #endGathering() {
    const { messages = [], timer = undefined } = this.#gathering ?? {};
    clearTimeout(timer);
    this.#gathering = undefined;
    this.#handleTogether(messages);
  }

  /** @param {any[]} messages */
  #handleTogether(messages) {
    batch(() => {
      try {
        for (const message of messages) this.#handle(message);
      } catch (error) {
        this.#refuse(error);
      }
    });
  }

  /** @param {unknown} error */
  #refuse(error) {
    this.end(new Failure("lost", `the socket at ${this.address} does not speak ${PROTOCOL}: ${messageOf(error)}`));
  }

  /** @param {any} message */
  #handle(message) {
    const { id, frame, mark, user, problem, leave, [CLOSED]: code } = message;
    if (this.#requests.has(id)) this.#answer(id, message);
    else if (id !== undefined) this.#subscriptions.get(id)?.(message);
    else if (frame) this.#frame(message);
    else if (mark !== undefined) this.#send(JSON.stringify({ read: mark }));
    else if (problem) this.#problem = problem;
    else if (code !== undefined) this.end(this.#failureOf(code), code);
    // The gateway closes the socket when it has answered. Until then, it keeps the joins, so that nobody sees a member go.
    else if (leave) this.#lose(Failure.routine("the gateway is shutting down"), 1001);
    else if (user !== undefined) this.#greeted(message);
  }

  /** @param {{ user: string, expiresIn?: number, features?: string[], keySeconds?: number, cookies?: boolean }} greeting */
  #greeted({ user, expiresIn, features = [], keySeconds, cookies = false }) {
    const { outbox } = this.#owner;
    this.principal = user;
    this.readsCookies = cookies;
    this.confirmedToken = this.#unconfirmed.shift();
    outbox.keySeconds = keySeconds ?? outbox.keySeconds;
    // Libraries hand out the next token only shortly before the last one expires.
    this.renewAt = performance.now() + Math.max((expiresIn ?? Infinity) - 60, (expiresIn ?? 0) / 2) * 1000;
    if (this.isOpen || this.#isRetired) return;
    const wanted = [...(outbox.ordersFamilies ? ["family"] : []), "frames", "patches", "parts", "state-patches"];
    this.#features = wanted.filter((feature) => features.includes(feature));
    if (this.#features.length > 0) this.#send(JSON.stringify({ use: this.#features }));
    this.isOpen = true;
    this.#owner.onOpen();
  }

  /** @param {{ frame: any[], settled?: number[] }} message */
  #frame({ frame, settled = [] }) {
    for (const update of frame) this.#subscriptions.get(update.id)?.({ ...update, isFramed: true });
    for (const id of settled) this.#settling.get(id)?.(true);
  }

  /**
   * @param {number} id
   * @param {any} message
   */
  #answer(id, { held, stored, status, headers, body, updates = [], settled, settles }) {
    const pending = /** @type {Pending} */ (this.#requests.get(id));
    const version = stored ?? (status < 300 ? body?.version : undefined);
    if (version !== undefined) pending.progress?.({ version, id: body?.id });
    else if (body?.outcome === "unknown") pending.progress?.({ isUnsure: true });
    if (updates.length > 0) this.#requests.forEach((other) => other !== pending && other.progress?.({ isOvertaken: true }));
    for (const update of updates) this.#subscriptions.get(update.id)?.(update);
    if (settled) pending.progress?.({ hasSettled: "queries" });
    if (settles && !this.#isRetired) pending.settling ??= this.#awaitFrame(id, pending);
    // The family of the command has no frames, so those that the socket has are not concerned.
    else if (version !== undefined && !pending.settling && !this.#isRetired) pending.progress?.({ hasSettled: "frames" });
    if (stored !== undefined) pending.onStored?.();
    else if (held) this.#finish(id, HELD);
    else if (status !== undefined) this.#finish(id, { status, headers: new Headers(headers), body, settling: pending.settling });
  }

  /**
   * @param {number} id
   * @param {Pending} pending
   * @returns {Promise<void>}
   */
  #awaitFrame(id, { progress }) {
    progress?.({ settles: true });
    return new Promise((resolve) => {
      this.#settling.set(id, (isSettled) => {
        this.#settling.delete(id);
        progress?.({ settles: false, hasSettled: isSettled ? "frames" : undefined });
        resolve();
      });
    });
  }

  /**
   * @param {number} id
   * @param {Parameters<Finish>[0]} outcome
   */
  #finish(id, outcome) {
    this.#requests.get(id)?.finish(outcome);
    this.#release(id);
  }

  /** @param {number} id */
  #release(id) {
    this.#bytes -= this.#requests.get(id)?.bytes ?? 0;
    this.#requests.delete(id);
    if (this.isBusy) return;
    if (this.#isRetired) this.end(Failure.routine("the socket has been replaced"));
    else this.#owner.onActivity();
  }

  /** @param {number} code */
  #failureOf(code) {
    // With these two, the credential has lapsed or has other roles.
    if (this.#problem) return Object.assign(Failure.refused(this.#problem), { isRoutine: code === 4401 || code === 4503 });
    if (this.isUpgraded) return new Failure("lost", `the socket at ${this.address} has closed with the code ${code}`);
    const causes = "the gateway is unreachable, it does not allow this origin, or a proxy drops the upgrade";
    return new Failure("unreached", `no socket at ${this.address}: ${causes}`);
  }
}

/** The member of the inbox's last message, which has the code of the closing. */
const CLOSED = Symbol("closed");

/** @param {string | undefined} text */
function bytesOf(text = "") {
  return /[^ -~]/.test(text) ? new TextEncoder().encode(text).length : text.length;
}
