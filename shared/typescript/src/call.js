// Sends requests: it chooses the gateway and the transport, adds the credential and the session, limits the time, and retries.

import { DONE, Lifetime, Queue, TIMER_MAX_MS, controllerUnder, onAbort, sleep, unlessAborted } from "./abort.js";
import { BerthError, NotSentError, UnavailableError, UnknownOutcomeError, UserChangedError, checkOptions, messageOf } from "./errors.js";
import { Thrown, brokenOff, fetchResponse, headersOf, parseAddress, readAnswer, refusalOf } from "./http.js";
import { Link } from "./link.js";
import { Order, Replaced, awaitTurn, late } from "./order.js";
import { Failure, Retry } from "./retry.js";
import { CLAIM, Claim, Credentials } from "./session.js";
import { HELD } from "./socket.js";

/** @typedef {import("./index.js").Options} Options */
/** @typedef {import("./http.js").Answer} Answer */
/** @typedef {import("./order.js").Turn} Turn */
/** @typedef {import("./session.js").Grant} Grant */
/** @typedef {import("./socket.js").Socket} Socket */
/** @typedef {[name: string, value: string | number | undefined]} Parameter It is left out if its value is undefined. */
/**
 * @typedef {object} Call
 * @property {"GET" | "POST" | "DELETE"} method
 * @property {string[]} path The segments after /v1, not yet encoded.
 * @property {Parameter[]} [query]
 * @property {Record<string, string>} [headers]
 * @property {string} [body]
 * @property {string} [idempotencyKey] Only calls that change something have one.
 * @property {string} [entity] The entity that the call changes.
 * @property {string} [consistency]
 * @property {number} [waitMs] How long the gateway waits for events, on top of all time limits.
 * @property {string} [member] A member that the answer must have.
 * @property {import("./order.js").Latest} [latest]
 * @property {() => number[]} [settle] Returns the ids of the live queries that are to come with the answer.
 * @property {Progress} [progress]
 */
/**
 * Hears of a command before any watch can show its effect. `isUnsure` means that a watch may show it before the next news.
 * @typedef {(news: { isUnsure?: boolean, version?: number, isReplaced?: boolean }) => void} Progress
 */
/**
 * @typedef {object} Attempt
 * @property {AbortSignal} signal
 * @property {number} attemptMs
 * @property {number} remainingMs
 * @property {() => Promise<Grant>} [credential]
 * @property {Turn} [turn]
 * @property {(response: Response, extend: (ms: number) => void, confirm: () => Promise<void>) => Promise<never>} [stream] Reads an
 * event stream. `extend` restarts the time limit with a new duration. `confirm` throws if the user has changed.
 */

/** The key under which a client and its entities hold their `Transport`. */
export const TRANSPORT = Symbol("transport");
/** The key under which the options of a command may hold its `Progress`. */
export const PROGRESS = Symbol("progress");
const CLIENT_OPTIONS = [
  "url", "token", "tokenReuseMs", "headers", "session", "deadlineMs", "attemptMs", "attemptsMax", "ordered", "fetch", "socket",
];
export const CALL_OPTIONS = ["signal", "deadlineMs", "attemptMs"];
export const READ_OPTIONS = [...CALL_OPTIONS, "consistency"];
/** What an answer may take beyond the time that its gateway was given, and again for `settle`. */
const GRACE_MS = 1000;
const OUTDATED = new Error("the user's claims have changed");
const DOUBTFUL_KEYS_MAX = 1000;
/** The requests that are in flight at once. A gateway takes as many for one entity. */
const IN_FLIGHT_MAX = 256;
const WAITING_MAX = 512;
/** Delays the refusal of another user's key, so that a loop which repeats unknown commands cannot block the page. */
const FOREIGN_KEY_PAUSE_MS = 50;
/** The pause before a command that waits for `until` over HTTP is asked whether it has been stored. It doubles each time. */
const PROBE_PAUSE_MS = 100;
/** The first pause lets the gateway refuse wrong conditions, so it is shorter for those that it has just taken. */
const PROBE_AGAIN_PAUSE_MS = 10;

export class Transport {
  #options;
  #addresses;
  /** The index of the address in use. */
  #current = 0;
  #closing = new Lifetime();
  /**
   * @type {Map<string | undefined, Grant | undefined>} The latest keys whose outcome was unknown, and who sent them. Refusing a
   * repetition does not settle that.
   */
  #doubtful = new Map();
  #order = new Order();
  /** Calls with `until` have their own queue, so that they cannot hold up the commands that they wait for. */
  #queues = { prompt: new Queue(IN_FLIGHT_MAX), waiting: new Queue(WAITING_MAX) };
  /** The time for which aborted attempts have waited since another one ended, and the moment up to which that is counted. */
  #silence = { ms: 0, until: 0 };
  /** True from a failed attempt until an answer. */
  #isFailing = false;
  /** The conditions of the last command that a probe found stored. */
  #probed = "";
  /** True once a stream or a long poll has worked, which shows that the address is right. */
  hasStreamed = false;
  /** The number of commands that have not ended. */
  unsent = 0;
  /** The number of long polls that wait over HTTP. */
  polls = 0;

  /** @param {Options} options */
  constructor(options) {
    checkOptions(options, CLIENT_OPTIONS);
    this.#options = options;
    this.#addresses = [options.url].flat().map(parseAddress);
    if (this.#addresses.length === 0) throw new TypeError("url must have at least one address");
    this.deadlineMs = positive("deadlineMs", options.deadlineMs ?? 30_000);
    this.attemptMs = positive("attemptMs", options.attemptMs ?? 5000);
    this.attemptsMax = positive("attemptsMax", options.attemptsMax ?? Infinity);
    this.ordered = boolean("ordered", options.ordered ?? true);
    boolean("socket", options.socket ?? false);
    this.credentials = new Credentials(options, this.attemptMs);
    /** @type {Link} */
    this.link = new Link(options, this);
  }

  get session() {
    return this.credentials.session;
  }

  get address() {
    return this.#addresses[this.#current];
  }

  /**
   * Moves on to the next gateway, unless another call that saw the same failure has done so.
   * @param {string} address
   */
  avoid(address) {
    if (address === this.address) this.#current = (this.#current + 1) % this.#addresses.length;
  }

  close() {
    this.credentials.close();
    this.#closing.abort(new BerthError("the client is closed"));
    this.link.close();
  }

  /**
   * Returns a controller that is aborted with `signal` or when the client is closed. Abort it when its work is done.
   * @param {AbortSignal | undefined} signal
   * @param {(closure: BerthError) => void} [onClose] Called if it is the client that ends the work.
   */
  scope(signal, onClose) {
    if (signal && typeof signal.addEventListener !== "function") throw new TypeError("signal must be an AbortSignal");
    const closing = this.#closing;
    const scope = controllerUnder([signal, closing]);
    if (onClose === undefined) return scope;
    const notify = () => closing.aborted && scope.signal.reason === closing.reason && onClose(closing.reason);
    // A handler that starts again on a closed client must not block the page.
    if (closing.aborted) setTimeout(notify);
    else onAbort(scope.signal, () => queueMicrotask(notify));
    return scope;
  }

  /** @param {number} attemptsMax */
  newRetry(attemptsMax) {
    return new Retry(attemptsMax, this.#addresses.length);
  }

  /**
   * Makes attempts until there is an answer, a refusal that will not change, or no time left.
   * @param {Call} call
   * @param {import("./index.js").CallOptions & { ordered?: boolean, [CLAIM]?: Claim }} options
   * @returns {Promise<Answer & { hasSkippedWait?: boolean }>}
   */
  async call(call, options) {
    const deadlineMs = positive("deadlineMs", options.deadlineMs ?? this.deadlineMs);
    const attemptMs = positive("attemptMs", options.attemptMs ?? this.attemptMs);
    const deadline = performance.now() + deadlineMs + (call.waitMs ?? 0);
    const isFixed = options.deadlineMs !== undefined;
    const retry = this.newRetry(this.attemptsMax);
    const isOrdered = boolean("ordered", options.ordered ?? this.ordered);
    if (call.latest && !isOrdered) throw new TypeError("latest needs ordered: true, because only a waiting command can be replaced");
    const scope = this.scope(options.signal);
    const [key, claim] = [call.idempotencyKey, options[CLAIM] ?? new Claim()];
    const isRepetition = this.#doubtful.has(key);
    claim.grant ??= this.#doubtful.get(key);
    // Nothing may throw between this and the `try`, or the place would be held for ever.
    const turn = call.entity && isOrdered && !scope.signal.aborted ? this.#order.enter(call.entity, call.latest, isRepetition) : undefined;
    this.unsent += Number(key !== undefined);
    /** @type {Error | undefined} */
    let doubt;
    try {
      scope.signal.throwIfAborted();
      if (turn) onAbort(scope.signal, () => scope.signal.reason === DONE || turn.abandon());
      for (;;) {
        try {
          return await this.#repeat(call, { signal: scope.signal, attemptMs, deadline, isFixed, retry, claim, isRepetition, turn });
        } catch (error) {
          if (!(error instanceof Replaced)) throw error;
          await this.#standBy(call, error, scope.signal);
          if (performance.now() >= deadline) throw late();
        }
      }
    } catch (error) {
      if (isRepetition && error instanceof UserChangedError) await sleep(FOREIGN_KEY_PAUSE_MS, scope.signal);
      // A wrapper of `fetch` may throw after it has sent the command.
      retry.isUnknown ||= this.#doubtful.has(key) || error instanceof Thrown;
      if (retry.isUnknown && key !== undefined) this.#doubtful.set(key, this.#doubtful.get(key) ?? claim.grant);
      if (this.#doubtful.size > DOUBTFUL_KEYS_MAX) this.#doubtful.delete(this.#doubtful.keys().next().value);
      const concluded = retry.conclude(error instanceof Thrown ? error.cause : error, key);
      if (concluded instanceof UnknownOutcomeError) doubt = concluded;
      else if (scope.signal.aborted || concluded instanceof NotSentError) turn?.withdraw();
      throw concluded;
    } finally {
      this.unsent -= Number(key !== undefined);
      turn?.leave(doubt);
      scope.abort(DONE);
    }
  }

  /**
   * Returns if a replaced command gets its place back, and otherwise throws the news.
   * @param {Call} call
   * @param {Replaced} news
   * @param {AbortSignal} signal
   */
  async #standBy(call, news, signal) {
    call.progress?.({ isReplaced: true });
    this.unsent -= 1;
    await unlessAborted(news.decided, signal).finally(() => (this.unsent += 1));
    if (news.outcome) throw news;
  }

  /**
   * @param {Call} call
   * @param {{ signal: AbortSignal, attemptMs: number, deadline: number, retry: Retry, claim: Claim, isRepetition: boolean,
   *   isFixed: boolean, turn?: Turn }} run The deadline `isFixed` if it is the call's own.
   */
  async #repeat(call, { signal, attemptMs, deadline, isFixed, retry, claim, isRepetition, turn }) {
    const begun = claim.begin(this.credentials, isRepetition);
    const tenure = begun.then((grant) => grant.tenure, () => undefined);
    const renew = () => claim.renew(this.credentials, isRepetition || retry.isUnknown);
    const opening = call.entity && !turn ? undefined : this.link.note(call.idempotencyKey !== undefined, turn?.isFirst === false);
    if (opening) await Promise.race([opening, sleep((deadline - performance.now()) / 2, signal)]);
    const waits = call.query?.some(([name]) => name === "until");
    if (turn && waits) void this.#probe(call, { signal, attemptMs, credential: renew }, turn, retry);
    for (let isFresh = true, sent = call; ; isFresh = false) {
      if (turn && !turn.permit()) {
        isFresh = false;
        await awaitTurn(turn, deadline, signal, tenure);
      }
      signal.throwIfAborted();
      // A long poll would keep its place for ever, and a command behind another one shares the socket of that.
      const queue = call.waitMs || turn?.isFirst === false ? undefined : this.#queues[waits ? "waiting" : "prompt"];
      if (queue && !queue.tryEnter()) {
        isFresh = false;
        deadline = await awaitPlace(queue, deadline, isFixed, signal);
      }
      const credential = isFresh ? () => begun : renew;
      const [address, sentAt] = [this.address, performance.now()];
      let outcome;
      try {
        outcome = await this.attempt(sent, { signal, attemptMs, remainingMs: deadline - performance.now(), credential, turn });
        if (queue && (outcome instanceof Failure ? !outcome.isRetryable : outcome !== HELD)) queue.answeredAt = performance.now();
      } finally {
        queue?.leave();
        if (queue && !waits) this.#noteSilence(address, sentAt, signal.aborted);
      }
      if (outcome !== HELD && !(outcome instanceof Failure)) return { ...outcome, hasSkippedWait: sent !== call };
      if (outcome === HELD) {
        if (performance.now() >= deadline) throw turn?.refusal ?? new UnavailableError("no gateway took the request in time");
        continue;
      }
      if (turn && waits && sent === call && outcome.refusesWait && performance.now() < deadline) {
        // Later commands must not wait until other waits have ended.
        [sent, retry.isUnknown] = [withoutWait(call), retry.isUnknown || outcome.leavesUnknown];
        turn.return();
        continue;
      }
      // A read that was cut off must not wait for another attempt, which would be refused.
      if (call.idempotencyKey === undefined && claim.hasLapsed) throw new UserChangedError();
      const pause = retry.judge(outcome, deadline - performance.now());
      signal.throwIfAborted();
      if (pause === undefined) throw outcome.toError();
      turn?.return();
      await sleep(pause, signal);
    }
  }

  /**
   * Callers that abort before an attempt's time limit find a silent gateway only together. Overlapping waits count once.
   * @param {string} address
   * @param {number} sentAt
   * @param {boolean} isAborted
   */
  #noteSilence(address, sentAt, isAborted) {
    const now = performance.now();
    const ms = isAborted ? this.#silence.ms + now - Math.max(sentAt, this.#silence.until) : 0;
    if (ms > this.attemptMs) this.avoid(address);
    this.#silence = { ms: ms > this.attemptMs ? 0 : ms, until: now };
  }

  /**
   * Lets later commands pass one that waits for `until`. Over HTTP, nothing tells when the wait begins. So while others are behind
   * it, the command is sent again without the conditions, and its key makes that return the stored outcome.
   * @param {Call} call
   * @param {Omit<Attempt, "remainingMs">} limits
   * @param {Turn} turn
   * @param {Retry} retry
   */
  async #probe(call, limits, turn, retry) {
    const plain = { ...withoutWait(call), settle: undefined };
    const conditions = JSON.stringify([call.path[1], call.query]);
    for (let pause = 0; !limits.signal.aborted; ) {
      await new Promise((resolve) => {
        turn.onBlocking = () => resolve(undefined);
        if (turn.isBlocking) resolve(undefined);
      });
      pause ||= conditions === this.#probed ? PROBE_AGAIN_PAUSE_MS : PROBE_PAUSE_MS;
      await sleep(pause, limits.signal);
      if (!turn.isBlocking || limits.signal.aborted) continue;
      // This may be the copy that is applied, whatever the first one is answered.
      retry.isUnknown = true;
      const outcome = await this.attempt(plain, { ...limits, remainingMs: Infinity }).catch(() => HELD);
      if (outcome instanceof Failure ? outcome.problem?.code === "rejected" : outcome !== HELD) {
        this.#probed = conditions;
        return turn.leave();
      }
      pause *= 2;
    }
  }

  /**
   * Makes one attempt at the address in use. It throws only what another attempt cannot mend.
   * @param {Call} call
   * @param {Attempt} attempt
   * @returns {Promise<Answer | Failure | typeof HELD>}
   */
  async attempt(call, { signal, attemptMs, remainingMs, credential = () => this.credentials.current(), turn, stream }) {
    const [controller, ends] = [controllerUnder([signal]), performance.now() + remainingMs];
    let { address } = this;
    /** @type {Socket | undefined} */
    let socket;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    const extend = (/** @type {number} */ ms) => {
      const left = ends - performance.now();
      const expire = () => {
        controller.abort(new Error("the time limit has passed"));
        // A gateway answers in time, so the socket is dead. Commands behind this one must come back too.
        if (ms < left) socket?.end(new Failure("lost", `the socket at ${address} has not answered in time`), 1006);
      };
      clearTimeout(timer);
      timer = setTimeout(expire, Math.min(ms, left, TIMER_MAX_MS));
    };
    const limitMs = attemptMs + GRACE_MS * (call.settle ? 2 : 1) + (call.waitMs ?? 0);
    extend(limitMs);
    try {
      const grant = await unlessAborted(credential(), controller.signal).catch(withoutToken);
      if (grant.tenure.aborted) throw new Failure("unreached", "the user has changed");
      address = this.address;
      const request = this.#prepare(call, grant, Math.min(Math.max(Math.ceil(Math.min(attemptMs, remainingMs) / 1000), 1), 30));
      // On a socket, even unordered commands to an entity would wait for each other. One that has left its queue would also release
      // those that the gateway holds back.
      socket = stream || (call.entity && (!turn || turn.hasLeft)) ? undefined : this.link.socketFor(grant);
      if (!socket?.hasRoomFor(request)) socket = undefined;
      const permit = turn ? turn.permit() : {};
      if (!permit || (permit.behind && permit.behind !== socket)) {
        if (permit) turn?.return();
        return HELD;
      }
      if (turn && permit.behind) {
        // Its time begins when the gateway can start it.
        extend(Infinity);
        turn.onFirst = () => controller.signal.aborted || extend(limitMs);
      }
      if (!socket && call.idempotencyKey === undefined) {
        // A request keeps its token to the end, so a read begins again with other claims. On a socket, the gateway sees to that.
        if (grant.edition !== this.credentials.last?.edition) return HELD;
        onAbort(controller.signal, this.credentials.observeClaims(() => controller.abort(OUTDATED)));
      }
      const confirm = this.#guard(call, controller);
      const read = stream && ((/** @type {Response} */ response) => stream(response, extend, confirm));
      return await this.#exchange(call, request, { grant, address, socket, turn, read, confirm, signal: controller.signal });
    } catch (error) {
      if (controller.signal.reason === OUTDATED) return HELD;
      if (!(error instanceof Failure)) throw error;
      // A command in progress takes as long at any gateway.
      const isSuspect = (error.isRetryable || error.isAstray) && error.problem?.code !== "in-progress" && !signal.aborted;
      if (isSuspect) this.avoid(address);
      this.#isFailing ||= isSuspect;
      return error;
    } finally {
      clearTimeout(timer);
      controller.abort(DONE);
    }
  }

  /**
   * Cuts a read off when the user changes, and returns a function that throws if that has happened. A command on its way is not
   * cut off, because only its answer tells the outcome.
   * @param {Call} call
   * @param {AbortController} controller
   */
  #guard(call, controller) {
    if (call.idempotencyKey !== undefined || !this.credentials.canChange) return async () => {};
    onAbort(controller.signal, this.credentials.observe((cause) => controller.abort(cause)));
    return async () => {
      await this.credentials.check();
      controller.signal.throwIfAborted();
    };
  }

  /**
   * @param {Call} call
   * @param {Grant} grant
   * @param {number} seconds The time that the gateway gets.
   * @returns {import("./http.js").Prepared}
   */
  #prepare(call, { token, session }, seconds) {
    const { headers: own } = this.#options;
    const headers = headersOf({
      ...(typeof own === "function" ? own() : own),
      accept: "application/json",
      ...(token ? { authorization: `Bearer ${token}` } : {}),
      "berth-session": session.carry().token,
      "content-type": call.body === undefined ? undefined : "application/json",
      prefer: call.waitMs ? undefined : `wait=${seconds}`,
      ...call.headers,
    });
    return { method: call.method, path: pathOf(call, session.isWhole), headers, body: call.body };
  }

  /**
   * Sends a request at once, and returns its successful answer.
   * @param {Call} call
   * @param {import("./http.js").Prepared} request
   * @param {{ grant: Grant, address: string, socket?: Socket, turn?: Turn, read?: (response: Response) => Promise<never>,
   *   confirm: () => Promise<void>, signal: AbortSignal }} way
   */
  async #exchange(call, request, { grant, address, socket, turn, read, confirm, signal }) {
    const [carried, behind, { progress }] = [grant.session.carry(), turn?.isFirst === false, call];
    const onUnsure = () => progress?.({ isUnsure: true });
    const onAccepted = (/** @type {number} */ version) => progress?.({ version });
    try {
      turn?.send(socket);
      let answer;
      if (socket) {
        // The socket has the credential.
        request.headers.delete("authorization");
        const extras = { behind, settle: call.settle?.(), onAccepted, onStored: () => turn?.leave(), onRetired: onUnsure };
        answer = await socket.request(request, extras, signal);
        if (answer === HELD) {
          turn?.return();
          return HELD;
        }
        grant.session.answered(carried, answer.headers.get("berth-session"));
      } else {
        onUnsure();
        const response = await fetchResponse(this.#options.fetch, address, request, signal);
        grant.session.answered(carried, response.headers.get("berth-session"));
        if (response.ok && this.#isFailing) this.link.wake();
        this.#isFailing &&= !response.ok;
        // In Node.js 20, a read of the body never ends if the abort comes just after its last byte.
        answer = await unlessAborted(response.ok && read ? read(response) : readAnswer(response), signal);
        if (response.ok && answer.body?.version !== undefined) onAccepted(answer.body.version);
      }
      const failure = refusalOf(answer, call.member);
      if (failure === undefined) {
        await confirm();
        return answer;
      }
      failure.renewsToken = answer.status === 401 && this.credentials.canChange;
      if (failure.renewsToken) this.credentials.refuse(grant);
      throw failure;
    } catch (error) {
      throw error instanceof Failure || error instanceof Thrown ? error : brokenOff(address, error);
    }
  }
}

/**
 * Returns the transport of a client or an entity.
 * @param {any} owner
 * @param {string} what What is expected, for the error.
 * @returns {Transport}
 */
export function transportOf(owner, what) {
  if (owner?.[TRANSPORT] instanceof Transport) return owner[TRANSPORT];
  throw new TypeError(`the first argument must be ${what}`);
}

/**
 * Returns the path of a call, with its parameters.
 * @param {Call} call
 * @param {boolean} isSessionWhole
 */
export function pathOf(call, isSessionWhole) {
  // The default is a read from the owner, which has all that the session has seen.
  const consistency = call.consistency === "session" && !isSessionWhole ? undefined : call.consistency;
  /** @type {Parameter[]} */
  const parameters = [...(call.query ?? []), ["consistency", consistency]];
  const query = parameters.flatMap(([name, value]) => (value === undefined ? [] : `${name}=${encodeURIComponent(value)}`));
  return `/v1/${call.path.map(encodeURIComponent).join("/")}${query.length > 0 ? "?" : ""}${query.join("&")}`;
}

/**
 * Returns the new deadline. Unless it `isFixed`, it is postponed by the time in which earlier calls were being answered. So a long
 * queue finishes, and an outage still ends all its calls in time.
 * @param {Queue} queue
 * @param {number} deadline
 * @param {boolean} isFixed
 * @param {AbortSignal} signal
 */
async function awaitPlace(queue, deadline, isFixed, signal) {
  const began = performance.now();
  const postponed = () => deadline + (isFixed ? 0 : Math.max(queue.answeredAt - began, 0));
  if (await queue.wait(postponed, signal)) {
    if (performance.now() < postponed()) return postponed();
    queue.leave();
  }
  signal.throwIfAborted();
  throw new UnavailableError("the call was still waiting behind others at its deadline");
}

/** @param {Call} call */
function withoutWait(call) {
  return { ...call, query: call.query?.filter(([name]) => name !== "until") };
}

/**
 * @param {string} name
 * @param {number} value
 */
function positive(name, value) {
  if (typeof value === "number" && value > 0) return value;
  throw new TypeError(`${name} must be a positive number`);
}

/**
 * @param {string} name
 * @param {boolean} value
 */
export function boolean(name, value) {
  if (typeof value === "boolean") return value;
  throw new TypeError(`${name} must be true or false`);
}

/**
 * @param {any} error Why an attempt has no token.
 * @returns {never}
 */
function withoutToken(error) {
  if (error instanceof UserChangedError) throw error;
  if (error instanceof UnavailableError) throw new Failure("unreached", error.message, error.cause);
  throw new Failure("unreached", `the token function has failed: ${messageOf(error)}`, error);
}
