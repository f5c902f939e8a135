// Decides when a client has a socket. It opens one when that is of use, renews its token, notices when it is dead, and replaces
// it. Without a socket, everything but presence goes by HTTP, so a failure here is never final.

import { messageOf } from "./errors.js";
import { IN_BROWSER, isPageLeft, observePage } from "./lifecycle.js";
import { Failure } from "./retry.js";
import { Socket } from "./socket.js";

/** @typedef {import("./session.js").Grant} Grant */
/** @typedef {ReturnType<typeof setTimeout> | undefined} Timer */
/**
 * @typedef {object} Route
 * @property {import("./session.js").Credentials} credentials
 * @property {string} address
 * @property {(address: string) => void} avoid
 * @property {import("./outbox.js").Outbox} outbox
 * @property {import("./reach.js").Reach} reach
 */

/** An idle socket closes after this time. Node.js cannot end while one is open. */
const IDLE_MS = IN_BROWSER ? 30_000 : 100;
/** Watches wait this long for a socket that is being opened, before they use HTTP. */
const HEAD_START_MS = 500;
const OPENING_MAX_MS = 10_000;
/** Gateways send something at least every 10 s. */
const SILENCE_MAX_MS = 25_000;
const PONG_MAX_MS = 3000;
const TICK_MS = 1000;
/** The pauses after failed upgrades, while none has ever worked. The last is repeated. */
const UNPROVEN_PAUSES_MS = [1000, 5000, 60_000];
const PAUSE_FIRST_MS = 200;
const PAUSE_MAX_MS = 4000;
/** A socket that has lasted this long has worked, and the pauses after it start short again. */
const STEADY_MS = 2000;
/** A function may make a new token for each request, and gateways limit how often they check one. */
const RENEWALS_PER_TICK = 20;
/** The codes with which a gateway closes a socket for its token. */
const LAPSED = 4401;
const OTHER_USER = 4409;

export class Link {
  /** @type {Failure | undefined} Why there is no socket. */
  failure;
  #route;
  #headers;
  #isEager;
  #isEnabled;
  /** @type {Socket | undefined} The one that is open, or being opened. */
  #socket;
  /** @type {Set<Socket>} Those that were replaced, but still have commands. */
  #retired = new Set();
  /** @type {object | undefined} Set from asking for a token until the socket is lost. */
  #attempt;
  /** @type {Set<() => void>} */
  #holders = new Set();
  /** @type {(() => void) | undefined} */
  #stopObserving;
  /** @type {Record<"retry" | "headStart" | "idle" | "tick", Timer>} */
  #timers = { retry: undefined, headStart: undefined, idle: undefined, tick: undefined };
  #hasUpgraded = false;
  #failures = 0;
  #commands = 0;
  #renewals = 0;
  #triedAt = -Infinity;
  #notBefore = -Infinity;
  #pingedAt = -Infinity;

  /**
   * @param {import("./index.js").Options} options
   * @param {Route} route
   */
  constructor(options, route) {
    // In workerd, a socket belongs to one request, but a client may serve many.
    const obstacle =
      (typeof WebSocket === "undefined" && "this runtime has no WebSocket") ||
      (options.socket === false && "the option socket is false") ||
      (!options.socket && (options.fetch || options.headers) && "a client with its own fetch or headers needs socket: true") ||
      (!options.socket && "WebSocketPair" in globalThis && "a client in workerd needs socket: true");
    this.#route = route;
    this.#headers = options.headers;
    this.#isEager = options.socket === true;
    this.#isEnabled = !obstacle;
    if (obstacle) this.failure = new Failure("unreached", `there is no socket: ${obstacle}`);
  }

  get socket() {
    return this.#socket?.isOpen ? this.#socket : undefined;
  }

  /**
   * True if reads and commands may use the socket. One that has a user without a token keeps the cookie of its handshake, and only
   * the `user` function tells when the page has another.
   */
  get takesRequests() {
    const [{ socket }, { followsCookie, userName }] = [this, this.#route.credentials];
    if (socket === undefined) return false;
    const hasNoUsers = !socket.principal && !socket.readsCookies;
    return Boolean(socket.grant.token) || hasNoUsers || (followsCookie && userName !== undefined);
  }

  /**
   * The error for watches and presence, if the socket has its user from a cookie and nothing tells when the page has another. They
   * would go on as that user after a sign-out.
   */
  get cookieError() {
    const { socket } = this;
    if (!IN_BROWSER || !socket?.principal || socket.confirmedToken || this.#route.credentials.hasUserFunction) return undefined;
    return new TypeError("a cookie is the credential, so watches and presence need the option user: a function that returns the id of whoever is signed in");
  }

  get isEnabled() {
    return this.#isEnabled;
  }

  /** True for a moment while a socket is being opened. */
  get isComing() {
    return this.#timers.headStart !== undefined;
  }

  /** True if long polls should open a socket. Only browsers are short of connections. */
  get servesPolls() {
    return IN_BROWSER || this.#isEager;
  }

  /**
   * Keeps a socket open until the returned function is called.
   * @param {() => void} onChange Called when `socket`, `isComing` or `failure` have changed.
   * @returns {() => void}
   */
  hold(onChange) {
    this.#holders.add(onChange);
    this.#want();
    return () => {
      this.#holders.delete(onChange);
      this.#awaitIdleness();
    };
  }

  /**
   * Notes a call. With `socket: true`, it returns a promise to wait for, while the socket is being opened.
   * @param {boolean} isCommand
   * @param {boolean} isQueued
   * @returns {Promise<void> | undefined}
   */
  note(isCommand, isQueued) {
    this.#commands += Number(isCommand);
    if (this.#isEager || isQueued || (IN_BROWSER && isCommand && this.#commands > 1)) this.#want();
    if (!this.#isEager || !this.isComing) return undefined;
    return new Promise((resolve) => {
      const release = this.hold(() => this.isComing || resolve(release()));
    });
  }

  /**
   * Returns the socket if a request with this token can use it now.
   * @param {Grant} grant
   */
  socketFor(grant) {
    const { socket } = this;
    if (!this.takesRequests || socket?.address !== this.#route.address || socket.grant.name !== grant.name) return undefined;
    this.#renew(socket);
    return socket;
  }

  /** Tries again soon, because the network is back. */
  wake() {
    this.#notBefore = Math.min(this.#notBefore, this.#triedAt + TICK_MS);
    if (this.#holders.size > 0) this.#want();
  }

  close() {
    this.#isEnabled = false;
    for (const socket of this.#retired) socket.end(Failure.routine("the client is closed"));
    this.#rest();
  }

  #want() {
    if (!this.#isEnabled) return;
    this.#stopObserving ??= this.#observe();
    this.#awaitIdleness();
    if (this.#attempt || isPageLeft()) return;
    const pause = this.#notBefore - performance.now();
    this.#setTimer("retry", pause, pause > 0 ? () => this.#want() : undefined);
    if (pause <= 0) void this.#open();
  }

  #observe() {
    const stops = [
      this.#route.credentials.observePauses((cause) => this.#socket?.retire(Failure.routine(cause.message))),
      this.#route.credentials.observeClaims(() => this.#followClaims()),
      observePage((news) => {
        if (news === "left") this.#abandon("the page was left");
        else if (this.socket) this.#ping(this.socket);
        else this.wake();
      }),
    ];
    return () => stops.forEach((stop) => stop());
  }

  async #open() {
    const attempt = (this.#attempt = {});
    this.#triedAt = performance.now();
    if (this.#failures === 0) this.#giveHeadStart(0);
    this.#setTimer("tick", TICK_MS, () => this.#tick());
    const { credentials } = this.#route;
    try {
      await credentials.recent();
      if (attempt !== this.#attempt) return;
      const own = typeof this.#headers === "function" ? this.#headers() : this.#headers;
      if (new Headers(own).has("authorization")) throw new Error("there is no socket: it needs the credential in token, not in headers");
      const socket = (this.#socket = new Socket(this.#route.address, /** @type {Grant} */ (credentials.last), {
        confirm: () => (credentials.canChange ? credentials.check() : undefined),
        outbox: this.#route.outbox,
        onOpen: () => this.#opened(),
        onLoss: (failure, code) => this.#lost(failure, socket, code),
        onActivity: () => {
          if (socket !== this.socket) return;
          // A browser delays the timers of a hidden tab, but not its messages.
          this.#renewInTime(socket);
          this.#awaitIdleness();
        },
      }));
    } catch (error) {
      if (attempt === this.#attempt) this.#lost(new Failure("unreached", messageOf(error), error));
    }
  }

  #opened() {
    this.#route.reach.note(true);
    this.failure = undefined;
    this.#setTimer("headStart");
    this.#followClaims();
    this.#notify();
  }

  /**
   * @param {Failure} failure
   * @param {Socket} [socket]
   * @param {number} [code] Set if the gateway or the network has ended it.
   */
  #lost(failure, socket, code) {
    const { credentials } = this.#route;
    const hadOpened = socket !== undefined && this.failure === undefined && socket.isUpgraded;
    [this.#attempt, this.#socket, this.failure] = [undefined, undefined, failure];
    for (const each of this.#retired) if (!each.isBusy) this.#retired.delete(each);
    if (socket?.isBusy) this.#retired.add(socket);
    failure.renewsToken = (code === LAPSED || code === OTHER_USER) && credentials.canChange;
    if (socket && failure.renewsToken && code === LAPSED) credentials.refuse(socket.grant);
    if (hadOpened && code !== undefined && failure.isRetryable) this.#route.avoid(socket.address);
    if (hadOpened && code === 1006) this.#route.reach.note(false);
    this.#hasUpgraded ||= socket?.isUpgraded ?? false;
    const isOwnChoice = failure.isRoutine && code === undefined;
    this.#failures = isOwnChoice || (hadOpened && performance.now() - this.#triedAt > STEADY_MS) ? 0 : this.#failures + 1;
    const pause = this.#pause();
    this.#notBefore = performance.now() + pause;
    for (const name of /** @type {const} */ (["tick", "headStart"])) this.#setTimer(name);
    if ((this.#holders.size > 0 || this.#route.outbox.unsent > 1) && this.#isEnabled) {
      if (this.#failures === 0) this.#giveHeadStart(pause);
      this.#want();
    }
    if (code === OTHER_USER) credentials.depose();
    this.#notify();
  }

  /** The jitter keeps the clients of a gateway from returning together. */
  #pause() {
    const failures = this.#failures;
    if (failures === 0) return Math.random() * PAUSE_FIRST_MS;
    if (!this.#hasUpgraded) return UNPROVEN_PAUSES_MS[failures - 1] ?? UNPROVEN_PAUSES_MS.at(-1);
    return ((1 + Math.random()) / 2) * Math.min(PAUSE_FIRST_MS * 2 ** Math.min(failures - 1, 16), PAUSE_MAX_MS);
  }

  /** @param {number} pause */
  #giveHeadStart(pause) {
    this.#setTimer("headStart", pause + (this.#isEager ? OPENING_MAX_MS / 4 : HEAD_START_MS), () => this.#notify());
  }

  #tick() {
    const [socket, now] = [this.#socket, performance.now()];
    this.#setTimer("tick", TICK_MS, () => this.#tick());
    this.#renewals = 0;
    this.#followClaims();
    if (socket?.isOpen) {
      const isMute = socket.heardAt < this.#pingedAt && now - this.#pingedAt > PONG_MAX_MS;
      const isDead = isMute || now - socket.heardAt > SILENCE_MAX_MS;
      if (isDead) socket.expire();
      else if (socket.address !== this.#route.address) socket.retire(Failure.routine("the client has moved to another gateway"));
      else this.#renewInTime(socket);
    } else if (now - this.#triedAt > OPENING_MAX_MS) {
      const failure = new Failure("unreached", `no socket at ${this.#route.address}: the time limit has passed`);
      if (socket) socket.end(failure);
      else this.#lost(failure);
    }
  }

  /** @param {Socket} socket */
  #ping(socket) {
    if (socket.heardAt >= this.#pingedAt) this.#pingedAt = performance.now();
    socket.ping();
  }

  /** @param {Socket} socket */
  #renewInTime(socket) {
    const now = performance.now();
    if (now < socket.renewAt) return;
    socket.renewAt = now + TICK_MS / 2;
    void this.#route.credentials.check().then(() => socket.isOpen && this.#renew(socket));
  }

  /** With a token that has other claims, the gateway begins the socket's watches and joins again. */
  #followClaims() {
    const { socket } = this;
    if (socket && socket.grant.edition !== this.#route.credentials.last?.edition) this.#renew(socket);
  }

  /** @param {Socket} socket */
  #renew(socket) {
    const { last } = this.#route.credentials;
    if (last?.name !== socket.grant.name || last.token === socket.grant.token || this.#renewals >= RENEWALS_PER_TICK) return;
    this.#renewals += 1;
    socket.authenticate(last);
  }

  #awaitIdleness() {
    if (this.#stopObserving === undefined) return;
    const expire = () => (this.#socket?.isBusy || this.#route.outbox.unsent > 0 ? this.#awaitIdleness() : this.#rest());
    this.#setTimer("idle", IDLE_MS, this.#holders.size > 0 ? undefined : expire);
  }

  /** Leaves no socket and no timer. */
  #rest() {
    this.#abandon("the socket is no longer needed");
    if (this.#failures === 0) this.#notBefore = -Infinity;
    this.#stopObserving?.();
    this.#stopObserving = undefined;
    for (const name of /** @type {const} */ (["retry", "headStart", "idle", "tick"])) this.#setTimer(name);
    this.#notify();
  }

  /** @param {string} reason */
  #abandon(reason) {
    if (this.#socket) this.#socket.end(Failure.routine(reason));
    else if (this.#attempt) this.#lost(Failure.routine(reason));
  }

  #notify() {
    for (const holder of Array.from(this.#holders)) if (this.#holders.has(holder)) holder();
  }

  /**
   * Replaces a timer. Without a callback, it only clears it.
   * @param {"retry" | "headStart" | "idle" | "tick"} name
   * @param {number} [ms]
   * @param {() => void} [callback]
   */
  #setTimer(name, ms, callback) {
    clearTimeout(this.#timers[name]);
    this.#timers[name] =
      callback &&
      setTimeout(() => {
        this.#timers[name] = undefined;
        callback();
      }, ms);
  }
}
