// Makes single attempts: it chooses the gateway and the transport, adds the credential and the session, and limits the time.
// delivery.js repeats them.

import { DONE, Lifetime, TIMER_MAX_MS, controllerUnder, onAbort, unlessAborted } from "./abort.js";
import { Absence } from "./claim.js";
import { Delivery, Traffic } from "./delivery.js";
import { BerthError, UnavailableError, UserChangedError, boolean, checkOptions, messageOf, positive } from "./errors.js";
import { Thrown, addTrace, brokenOff, currentTrace, fetchResponse, headersOf, parseAddress, readAnswer, refusalOf } from "./http.js";
import { Link } from "./link.js";
import { Outbox } from "./outbox.js";
import { Reach } from "./reach.js";
import { Failure, Retry } from "./retry.js";
import { SavedRuns } from "./saved.js";
import { Credentials } from "./session.js";
import { HELD } from "./socket.js";

/** @typedef {import("./index.js").Options} Options */
/** @typedef {import("./http.js").Answer} Answer */
/** @typedef {import("./turn.js").Turn} Turn */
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
 * @property {(isSessionWhole: boolean) => string} [batch] Makes the body of a batch, whose reads depend on the session. Sockets carry none.
 * @property {string} [idempotencyKey] Only calls that change something have one.
 * @property {() => boolean} [replaceKey] Gives the call another key, or returns false. Used once, if a 403 is stored under its key.
 * @property {string} [entity] The entity that the call changes.
 * @property {string} [family] The family that it changes, also by a creation.
 * @property {string} [consistency]
 * @property {number} [waitMs] How long the gateway waits for events, on top of all time limits.
 * @property {string} [member] A member that the answer must have.
 * @property {import("./turn.js").Latest} [latest]
 * @property {() => number[]} [settle] Returns the ids of the live queries that are to come with the answer.
 * @property {Progress} [progress]
 * @property {Headers} [trace] The trace of its caller, which all attempts continue.
 */
/**
 * @typedef {object} News
 * @property {boolean} [isRepetition] An earlier call with its key may have been applied.
 * @property {boolean} [isReplaced]
 * @property {boolean} [isSent]
 * @property {boolean} [isUnsure] A watch may show its effect before the next news.
 * @property {boolean} [isOvertaken] The results that have come with an earlier command's answer may have its effect.
 * @property {number} [version] It was accepted.
 * @property {string} [id] The id that a creation has generated.
 * @property {boolean} [settles] Whether a frame is going to settle it.
 * @property {"frames" | "queries"} [hasSettled] All frames have its effect, or the queries of its `settle`.
 */
/** @typedef {(news: News) => void} Progress Hears of a command before any watch can show its effect. */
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
  "url", "token", "user", "tokenReuseMs", "headers", "session", "deadlineMs", "attemptMs", "attemptsMax", "ordered", "fetch", "socket",
  "outbox",
];
export const CALL_OPTIONS = ["signal", "deadlineMs", "attemptMs"];
export const READ_OPTIONS = [...CALL_OPTIONS, "consistency"];
/** What an answer may take beyond the time that its gateway was given, and again for `settle`. */
const GRACE_MS = 1000;
const OUTDATED = new Error("the user's claims have changed");
/** Nothing tells how far an upload is, so a body gets the time that it takes at 8 kB/s, beyond its first 16 KiB. */
const UPLOAD_BYTES_PER_MS = 8;
const UPLOAD_FREE_BYTES = 16 * 1024;

export class Transport {
  #options;
  #addresses;
  /** The index of the address in use. */
  #current = 0;
  #closing = new Lifetime();
  #traffic = new Traffic();
  reach = new Reach(() => this.#probe());
  /** True from a failed attempt until an answer. */
  #isFailing = false;
  /** True once a stream or a long poll has worked, which shows that the address is right. */
  hasStreamed = false;
  /** The number of long polls that wait over HTTP. */
  polls = 0;
  /** @type {{ message: string, cause?: unknown, isUntrusted?: boolean }} The last failure of a probe. */
  probeFailure = { message: "" };

  /** @param {Options} options */
  constructor(options) {
    checkOptions(options, CLIENT_OPTIONS);
    this.#options = options;
    this.#addresses = [options.url].flat().map(parseAddress);
    if (this.#addresses.length === 0) throw new TypeError("url must have at least one address");
    this.deadlineMs = positive("deadlineMs", options.deadlineMs ?? 30_000);
    this.attemptMs = positive("attemptMs", options.attemptMs ?? 5000);
    this.attemptsMax = positive("attemptsMax", options.attemptsMax ?? Infinity);
    this.outbox = new Outbox(options.ordered ?? true);
    /** True if the application has limited the time or the attempts, which then holds for hooks too. */
    this.isLimited = (options.deadlineMs ?? Infinity) < Infinity || this.attemptsMax < Infinity;
    boolean("socket", options.socket ?? false);
    this.credentials = new Credentials(options, this.attemptMs, () => this.reach.check());
    /** @type {Link} */
    this.link = new Link(options, this);
    /** @type {SavedRuns | undefined} */
    this.saved = options.outbox === undefined ? undefined : new SavedRuns(options, this);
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
    this.saved?.close();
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
   * @param {import("./delivery.js").Options} options
   * @returns {Promise<Answer & { hasSkippedWait?: boolean }>}
   */
  async call(call, options) {
    call.trace = currentTrace();
    return new Delivery(this, this.#traffic, call, options).run();
  }

  /** Returns false if the network or a proxy fails. The read has no token, because a refusal also shows that a gateway is there. */
  async #probe() {
    const [{ address }, { fetch, headers: own }, scope] = [this, this.#options, this.scope(undefined)];
    const timer = setTimeout(() => scope.abort(), Math.min(this.attemptMs, TIMER_MAX_MS));
    try {
      const request = { method: "GET", path: "/v1/kinds", headers: headersOf({ ...(typeof own === "function" ? own() : own) }) };
      const { status, headers } = await unlessAborted(fetchResponse(fetch, address, request, scope.signal), scope.signal);
      if (status < 500 || headers.get("content-type")?.startsWith("application/problem+json")) {
        this.link.wake();
        return true;
      }
      this.probeFailure = { message: `a proxy at ${address} answers with ${status}` };
    } catch (error) {
      // Waiting would not mend other errors, so the commands are to meet them.
      if (!scope.signal.aborted && !(error instanceof Failure && !error.isUntrusted)) return true;
      this.probeFailure = error instanceof Failure ? error : { message: `no answer from ${address} in time` };
    } finally {
      clearTimeout(timer);
      scope.abort(DONE);
    }
    this.avoid(address);
    return false;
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
        // The answer may be arriving, or be behind others that are.
        const busyMs = ms < left && socket ? socket.movedAt + ms - performance.now() : 0;
        if (busyMs > 1) return void (timer = setTimeout(() => (performance.now() < ends ? expire() : extend(0)), Math.min(busyMs, ends - performance.now())));
        controller.abort(new Error("the time limit has passed"));
        // A gateway answers in time, so the socket is dead. Commands behind this one must come back too.
        if (ms < left) socket?.expire();
      };
      clearTimeout(timer);
      timer = setTimeout(expire, Math.min(ms, left, TIMER_MAX_MS));
    };
    const uploadMs = Math.max((call.body?.length ?? 0) - UPLOAD_FREE_BYTES, 0) / UPLOAD_BYTES_PER_MS;
    let limitMs = attemptMs + GRACE_MS * (call.settle ? 2 : 1) + (call.waitMs ?? 0) + uploadMs;
    const isCommand = call.idempotencyKey !== undefined;
    extend(limitMs);
    try {
      const grant = await unlessAborted(credential(), controller.signal).catch((error) => withoutToken(error, isCommand));
      // A grant has its token, but a request takes the cookie of the moment in which it is sent.
      if (this.credentials.followsCookie) this.credentials.checkUser();
      if (grant.tenure.aborted || grant.tenure.isAway) throw Object.assign(new Failure("unreached", "the user has changed"), { lacksToken: true });
      address = this.address;
      const request = this.#prepare(call, grant, Math.min(Math.max(Math.ceil(Math.min(attemptMs, remainingMs) / 1000), 1), 30));
      socket = stream ? undefined : this.#socketFor(call, request, grant, turn);
      const permit = turn ? turn.permit() : {};
      if (!permit || (permit.behind && permit.behind !== socket)) {
        if (permit) turn?.return();
        return HELD;
      }
      if (socket) extend((limitMs += socket.bytesAhead / UPLOAD_BYTES_PER_MS));
      if (turn && permit.behind) {
        // Its time begins when the gateway can start it.
        extend(Infinity);
        turn.onFirst = () => controller.signal.aborted || extend(limitMs);
      }
      if (!socket && !isCommand) {
        // A request keeps its token to the end, so a read begins again with other claims. On a socket, the gateway sees to that.
        if (grant.edition !== this.credentials.last?.edition) return HELD;
        onAbort(controller.signal, this.credentials.observeClaims(() => controller.abort(OUTDATED)));
      }
      const confirm = this.#guard(call, controller);
      /** @type {(response: Response) => Promise<Answer>} */
      const read = (response) => (response.ok && stream ? stream(response, extend, confirm) : readAnswer(response, () => extend(limitMs)));
      return await this.#exchange(call, request, { grant, address, socket, turn, read, confirm, signal: controller.signal });
    } catch (error) {
      if (controller.signal.reason === OUTDATED) return HELD;
      if (!(error instanceof Failure)) throw error;
      // A command in progress takes as long at any gateway.
      const isSuspect = (error.isRetryable || error.isAstray) && error.problem?.code !== "in-progress" && !signal.aborted;
      if (isSuspect) this.avoid(address);
      this.#isFailing ||= isSuspect;
      if (isSuspect && error.isRetryable && !error.isRoutine && !error.lacksToken && error.problem?.code === undefined) this.reach.note(false);
      return error;
    } finally {
      clearTimeout(timer);
      controller.abort(DONE);
    }
  }

  /**
   * @param {Call} call
   * @param {import("./http.js").Prepared} request
   * @param {Grant} grant
   * @param {Turn | undefined} turn
   */
  #socketFor(call, request, grant, turn) {
    const socket = this.link.socketFor(grant);
    if (call.batch || !socket?.hasRoomFor(request)) return undefined;
    const hasPlace = turn !== undefined && !turn.hasLeft;
    // At the gateway, even unordered commands would wait for each other. One that has left its queue would also release those that
    // are held back there.
    if (call.entity || (call.family && socket.ordersFamilies)) return hasPlace ? socket : undefined;
    // A creation with `until` goes by HTTP, where its wait holds up no queue of the socket.
    return hasPlace && call.query?.some(([name]) => name === "until") ? undefined : socket;
  }

  /**
   * Cuts a read off when the user changes, and returns a function that throws if that has happened. A command on its way is not
   * cut off, because only its answer tells the outcome.
   * @param {Call} call
   * @param {AbortController} controller
   */
  #guard(call, controller) {
    if (call.idempotencyKey !== undefined || !this.credentials.canChange) return async () => {};
    onAbort(controller.signal, this.credentials.observePauses((cause) => controller.abort(cause)));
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
    const [{ ids }, body] = [this.outbox, call.batch?.(session.isWhole) ?? call.body];
    return { method: call.method, path: ids.resolve(pathOf(call, session.isWhole)), headers, body: body && ids.resolve(body) };
  }

  /**
   * Sends a request at once, and returns its successful answer.
   * @param {Call} call
   * @param {import("./http.js").Prepared} request
   * @param {{ grant: Grant, address: string, socket?: Socket, turn?: Turn, read: (response: Response) => Promise<Answer>,
   *   confirm: () => Promise<void>, signal: AbortSignal }} way
   */
  async #exchange(call, request, { grant, address, socket, turn, read, confirm, signal }) {
    const [carried, behind, { progress }] = [grant.session.carry(), turn?.isFirst === false, call];
    if (call.trace) addTrace(request, call.trace, socket === undefined);
    try {
      turn?.send(socket);
      let answer;
      if (socket) {
        // The socket has the credential.
        request.headers.delete("authorization");
        const settle = call.settle?.();
        progress?.({ isSent: true });
        const extras = { behind, settle: settle?.length ? settle : undefined, progress, onStored: () => turn?.leave() };
        answer = await socket.request(request, extras, signal);
        if (answer === HELD) {
          turn?.return();
          return HELD;
        }
        grant.session.answered(carried, answer.headers.get("berth-session"));
      } else {
        progress?.({ isSent: true, isUnsure: true });
        const response = await fetchResponse(this.#options.fetch, address, request, signal);
        grant.session.answered(carried, response.headers.get("berth-session"));
        if (response.ok && this.#isFailing) this.link.wake();
        this.#isFailing &&= !response.ok;
        if (response.ok) this.reach.note(true);
        // The option `fetch` may give a body whose read outlasts the abort.
        answer = await unlessAborted(read(response), signal);
        if (response.ok && answer.body?.version !== undefined) progress?.({ version: answer.body.version, id: answer.body.id });
      }
      if (socket) this.reach.note(true);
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
 * @param {any} error Why an attempt has no token.
 * @param {boolean} isCommand A command waits for the return of its user.
 * @returns {never}
 */
function withoutToken(error, isCommand) {
  if (error instanceof UserChangedError && !(isCommand && error instanceof Absence)) throw error;
  const message = error instanceof BerthError ? error.message : `the token function has failed: ${messageOf(error)}`;
  throw Object.assign(new Failure("unreached", message, error instanceof UnavailableError ? error.cause : error), { lacksToken: true });
}
