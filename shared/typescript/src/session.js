// Knows whom the client acts for: it asks the token function, notices another user, and keeps that user's session. It sends
// nothing itself.

import { Lifetime } from "./abort.js";
import { batch } from "./batch.js";
import { UnavailableError, UserChangedError, messageOf } from "./errors.js";
import { changedClaims, userOf } from "./token.js";

/** @typedef {{ token: string | undefined, number: number }} Carried What a request takes along. */
/**
 * @typedef {object} Grant An answer of the token function.
 * @property {string | undefined} token
 * @property {string} name Equal names mean the same user. The name of an opaque token is made from its text.
 * @property {boolean} isOpaque True for a token that does not name its user, such as an API key.
 * @property {boolean} isRefused True from a 401 until the function returns this token again.
 * @property {number} edition Rises when the user's claims change.
 * @property {boolean} isAwaited True if the `user` function has named a user, who has no token yet.
 * @property {boolean} standsIn True if there is no token, but the previous user may return.
 * @property {Tenure} tenure
 * @property {Session} session
 */

/** The key under which a client and its entities hold their `Credentials`, for the hooks. */
export const CREDENTIALS = Symbol("credentials");
/** A function that takes this long twice in a row is slow. Once is not enough, because a cache has to be filled. */
const SLOW_MS = 10;
const SLOW_REUSE_MS = 3000;
/** The pauses between calls of the function while data is on display and nothing else calls it. */
const IDLE_MS = 1000;
const SLOW_IDLE_MS = 30_000;
/** A claim that changes with more answers in a row is of that sort too, until it stays the same. */
const CHANGES_MAX = 2;
const TOO_LATE = "the token function has not answered in time";

/** The time of one user, with all renewed tokens. It is aborted when another user comes. */
class Tenure extends Lifetime {
  /** True while the user may have signed out, so that nothing of theirs may be shown. */
  isAway = false;
  /** @type {Grant | undefined} The user whose return has ended this time without a token. */
  heir;
}

export class Credentials {
  #source;
  #user;
  #isReachable;
  #reuseMs;
  #patienceMs;
  /** @type {Grant | undefined} The latest answer. It stays while the function throws, but is not used then. */
  last;
  /** The session of the current user. */
  session;
  /** @type {Grant | undefined} The previous user, while the function returns no token. */
  #absent;
  /** @type {string | undefined} What the `user` function has called that user. */
  #absentName;
  /** @type {string | undefined} The latest answer of the `user` function. */
  #userName;
  /** True if a token has told of another user before that function has. */
  #isNameDue = false;
  /** @type {{ subject: string, userName?: string } | undefined} The previous user, whose token may outlast their name. */
  #previous;
  /** The number of calls of the token function when a gateway was last reached while it failed. */
  #reachedAt = Infinity;
  /** @type {{ answer: Promise<Grant>, since: number, abandon: (error: Error) => void } | undefined} Callers share it. */
  #pending;
  #calls = 0;
  #slowCalls = 0;
  #reusableUntil = -Infinity;
  #answeredAt = -Infinity;
  #isFailing = false;
  /** True if each call returns another opaque token, so that a new one says nothing about the user. */
  #mints = false;
  /** Part of each user's name, so that `depose` can tell apart two users whose tokens look alike. */
  #generation = 0;
  /** @type {Set<(cause: Error) => void>} */
  #observers = new Set();
  /** @type {Set<(cause: Error) => void>} */
  #pauseObservers = new Set();
  /** @type {Set<() => void>} */
  #returnObservers = new Set();
  /** @type {Set<() => void>} */
  #claimObservers = new Set();
  /** @type {Map<string, number>} For each claim that the latest answer has changed, how many in a row have done so. */
  #changes = new Map();
  /** @type {{ firesAt: number } | undefined} */
  #timer;
  /** When the function is called next, if nothing else calls it before. */
  #dueAt = 0;

  /**
   * @param {import("./index.js").Options} options
   * @param {number} patienceMs After this time without an answer, the function is called again.
   * @param {() => Promise<boolean>} isReachable Probes a gateway.
   */
  constructor({ token, user, tokenReuseMs, session }, patienceMs, isReachable) {
    if (user !== undefined && (typeof user !== "function" || (token !== undefined && typeof token !== "function"))) {
      throw new TypeError("user must be a function, and needs a token function, or no token if a cookie is the credential");
    }
    if (tokenReuseMs !== undefined && !(typeof tokenReuseMs === "number" && tokenReuseMs >= 0)) {
      throw new TypeError("tokenReuseMs must be a number that is not negative");
    }
    this.#user = user;
    this.#isReachable = isReachable;
    this.#reuseMs = tokenReuseMs;
    this.#patienceMs = patienceMs;
    this.session = new Session(session);
    /** True if only the `user` function tells whose cookie the requests carry. */
    this.followsCookie = user !== undefined && token === undefined;
    if (typeof token === "function") this.#source = token;
    else if (this.followsCookie) this.#source = () => undefined;
    else this.#accept(token);
  }

  get canChange() {
    return this.#source !== undefined;
  }

  /** True while a call of the function is under way, whose answer may be for an earlier user. */
  get isAsking() {
    return this.#pending !== undefined;
  }

  get hasUserFunction() {
    return this.#user !== undefined;
  }

  /** The latest answer of the `user` function. */
  get userName() {
    return this.#userName;
  }

  /** Like `check`, but it asks only the `user` function. */
  checkUser() {
    try {
      if (this.#source) this.#noteUser();
    } catch {
      // The next request reports this failure.
    }
  }

  /** Returns the current user's token, or throws an `UnavailableError` if the function throws. */
  async current() {
    const [source, now] = [this.#source, performance.now()];
    if (source) this.#noteUser();
    if (source === undefined || now < this.#reusableUntil) return /** @type {Grant} */ (this.last);
    if (this.#pending && now - this.#pending.since < this.#patienceMs) return this.#pending.answer;
    if (this.#pending) this.#fail(this.#abandon(), 0);
    return this.#ask(source);
  }

  /** Like `current`, but an answer of the last second will do. */
  async recent() {
    const isUsable = !this.#user && !this.#pending && !this.#isFailing && !this.last?.isRefused && performance.now() - this.#answeredAt < IDLE_MS;
    return isUsable ? /** @type {Grant} */ (this.last) : this.current();
  }

  /** Lets the observers hear of a change that has not been noticed yet. It never throws. */
  async check() {
    await this.current().catch(() => {});
  }

  /** @param {Grant} grant A token that got a 401. */
  refuse(grant) {
    grant.isRefused = true;
    if (grant === this.last) this.#reusableUntil = -Infinity;
  }

  /** Notes that the gateway takes the latest token for another user's. It may name users by another claim than `sub`. */
  depose() {
    const last = /** @type {Grant} */ (this.last);
    const name = last.name.replace(/^\d+/, String((this.#generation += 1)));
    this.session = new Session(undefined);
    this.last = { ...last, name, tenure: new Tenure(), session: this.session };
    last.tenure.abort(new UserChangedError());
    this.#notify(new UserChangedError());
  }

  /**
   * Calls `drop` whenever the data that was read so far may no longer be shown, and returns the function that cancels this.
   * @param {(cause: Error) => void} drop
   * @returns {() => void}
   */
  observe(drop) {
    return this.#observe(this.#observers, drop);
  }

  /**
   * Like `observe`, but it also calls `pause` when the token function begins to fail. No further data may arrive then.
   * @param {(cause: Error) => void} pause
   */
  observePauses(pause) {
    return this.#observe(this.#pauseObservers, pause);
  }

  /**
   * Calls `show` when a user who was away has a token again.
   * @param {() => void} show
   */
  observeReturns(show) {
    this.#returnObservers.add(show);
    return () => void this.#returnObservers.delete(show);
  }

  /**
   * Calls `follow` when the same user has other claims, and returns the function that cancels this. Only `observe` keeps the token
   * function being called.
   * @param {() => void} follow
   * @returns {() => void}
   */
  observeClaims(follow) {
    this.#claimObservers.add(follow);
    return () => void this.#claimObservers.delete(follow);
  }

  /**
   * Returns a function for an iteration, which throws if the user is not the one of its first call. An iteration goes on with
   * another opaque token, so that a worker survives the rotation of its key.
   */
  guard() {
    /** @type {Grant | undefined} */
    let first;
    return () => {
      first ??= this.last;
      if (first?.name !== this.last?.name && !(first?.isOpaque && this.last?.isOpaque)) throw new UserChangedError();
    };
  }

  close() {
    this.#source = undefined;
  }

  /**
   * @param {Set<(cause: Error) => void>} observers
   * @param {(cause: Error) => void} observer
   * @returns {() => void}
   */
  #observe(observers, observer) {
    if (!this.canChange) return () => {};
    observers.add(observer);
    if (this.#timer === undefined) this.#schedule();
    return () => void observers.delete(observer);
  }

  /** It never clears a timer. In workerd, that may be of another request, and its number would name one of this request. */
  #schedule(pauseMs = this.#slowCalls >= 2 ? SLOW_IDLE_MS : IDLE_MS) {
    this.#dueAt = performance.now() + pauseMs;
    if (this.#timer !== undefined && this.#timer.firesAt <= this.#dueAt) return;
    const timer = (this.#timer = { firesAt: this.#dueAt });
    const tick = () => {
      if (this.#timer !== timer) return;
      this.#timer = undefined;
      if (this.#observers.size + this.#pauseObservers.size === 0 || !this.canChange) return;
      if (this.#dueAt > timer.firesAt) return this.#schedule(this.#dueAt - timer.firesAt);
      this.#schedule();
      void this.check();
    };
    // In Node.js, this timer must not keep the process alive.
    /** @type {any} */ (setTimeout(tick, pauseMs)).unref?.();
  }

  /**
   * The answer of a synchronous function takes effect at once, so it is never shared.
   * @param {() => string | undefined | Promise<string | undefined>} source
   * @param {string} [doubted] The new opaque token that the call just before has returned.
   * @returns {Grant | Promise<Grant>}
   */
  #ask(source, doubted) {
    const [number, since] = [(this.#calls += 1), performance.now()];
    let isSlow = false;
    /** @type {(error: unknown) => never} */
    const fail = (error) => {
      const cause = new UnavailableError(`the token function has failed: ${messageOf(error)}`, { cause: error });
      if (number === this.#calls) this.#fail(cause, number);
      throw cause;
    };
    /** @type {(token: string | undefined) => Grant | Promise<Grant>} */
    const take = (given) => {
      this.#noteUser();
      // The answer to an abandoned call may be for an earlier user.
      if (number !== this.#calls) throw new UnavailableError(TOO_LATE);
      this.#pending = undefined;
      const previous = this.#previous?.userName === this.#userName ? undefined : this.#previous;
      const token = (given && previous?.subject === (userOf(given) ?? given) ? undefined : given) || undefined;
      const needsToken = this.#userName !== undefined && !this.followsCookie;
      if (token === undefined && needsToken) return fail(new Error("it has returned no token of the current user"));
      this.#slowCalls = isSlow ? this.#slowCalls + 1 : 0;
      const { last } = this;
      if (token && this.#userName === undefined && last?.isOpaque && !last.isRefused && !this.#mints && token !== last.token && !userOf(token)) {
        // A second call tells another user's token from a function that makes a new one each time.
        if (!doubted) return this.#ask(source, token);
        this.#mints = token !== doubted;
      }
      this.#answeredAt = performance.now();
      this.#reusableUntil = this.#answeredAt + (this.#reuseMs ?? (this.#slowCalls >= 2 ? SLOW_REUSE_MS : 0));
      if (this.#timer !== undefined) this.#schedule();
      return this.#accept(token);
    };
    let result;
    try {
      result = source();
    } catch (error) {
      return fail(error);
    }
    isSlow = performance.now() - since >= SLOW_MS;
    if (typeof result !== "object" || result === null) return take(result);
    // A clock would also count the work that the caller does before it lets the promise resolve.
    const timer = setTimeout(() => (isSlow = true), SLOW_MS);
    /** @type {(error: Error) => void} */
    let abandon = () => {};
    /** @type {Promise<Grant>} */
    const answer = new Promise((resolve, reject) => {
      abandon = reject;
      Promise.resolve(result).finally(() => clearTimeout(timer)).then(take, fail).then(resolve, reject);
    });
    this.#pending = { answer, since, abandon };
    return answer;
  }

  /** Gives up the call of the token function that is under way, and returns what its callers are told. */
  #abandon() {
    const cause = new UnavailableError(TOO_LATE);
    this.#pending?.abandon(cause);
    this.#pending = undefined;
    this.#calls += 1;
    return cause;
  }

  /**
   * Many libraries throw after a sign-out, but also without a network. So unless the `user` function tells which it is, the data
   * goes only if a call fails that began after a gateway was reached.
   * @param {Error} cause
   * @param {number} number That of the failed call.
   */
  #fail(cause, number) {
    const { last } = this;
    const isNews = !this.#isFailing && last !== undefined;
    [this.#pending, this.#isFailing] = [undefined, true];
    if (isNews) tell(this.#pauseObservers, cause);
    if (this.#user || !last?.token || last.tenure.isAway || this.#observers.size === 0) return;
    if (number > this.#reachedAt) {
      last.tenure.isAway = true;
      return this.#notify(cause);
    }
    void this.#isReachable().then((isReached) => {
      if (!isReached || !this.#isFailing || this.#reachedAt < Infinity) return;
      this.#reachedAt = this.#calls;
      return this.check();
    });
  }

  /** If the `user` function fails, nobody knows whose token it would be, so that is an outage too. */
  #askUser() {
    try {
      const name = this.#user?.() ?? undefined;
      if (name === undefined || typeof name === "string") return name;
      throw new TypeError(`it must return text or nothing, but has returned a value of the type ${typeof name}`);
    } catch (error) {
      const cause = new UnavailableError(`the user function has failed: ${messageOf(error)}`, { cause: error });
      this.#abandon();
      this.#reusableUntil = -Infinity;
      this.#fail(cause, 0);
      throw cause;
    }
  }

  /** Begins the time of another user if the `user` function names one, even before the token function follows. */
  #noteUser() {
    const [before, { last }, wasDue] = [this.#userName, this, this.#isNameDue];
    const name = this.#askUser();
    if (name === before) return;
    [this.#userName, this.#isNameDue] = [name, false];
    // The token of this user has come first.
    if (name !== undefined && last?.token && (wasDue || before === undefined)) return;
    if (last?.token && !wasDue) this.#previous = { subject: userOf(last.token) ?? last.token, userName: before };
    this.#abandon();
    this.#reusableUntil = -Infinity;
    if (name === undefined && !wasDue) this.#absentName = before;
    // A returning user's old token only tells who that is. Requests wait for the token function, as in any outage.
    this.#grant(name !== undefined && name === this.#absentName ? this.#absent?.token : undefined);
  }

  /** @param {string | undefined} token */
  #accept(token) {
    const [before, grant] = [this.last, this.#grant(token)];
    const changed = before?.name === grant.name && before !== grant ? changedClaims(before.token, token) : [];
    const earlier = this.#changes;
    this.#changes = new Map(changed.map((name) => [name, (earlier.get(name) ?? 0) + 1]));
    const hasSettled = [...earlier].some(([name, count]) => count > CHANGES_MAX && !this.#changes.has(name));
    if (!hasSettled && [...this.#changes.values()].every((count) => count > CHANGES_MAX)) return grant;
    grant.edition += 1;
    tell(this.#claimObservers, undefined);
    return grant;
  }

  /** @param {string | undefined} token */
  #grant(token) {
    const { last } = this;
    const wasAway = last?.tenure.isAway;
    [this.#isFailing, this.#reachedAt] = [false, Infinity];
    if (last) last.tenure.isAway = false;
    const isSame = last && last.token === token && (token !== undefined || last.name === this.#nameOf(token));
    const grant = isSame ? Object.assign(last, { isRefused: false }) : this.#succeed(token);
    if (wasAway && grant.tenure === last?.tenure) tell(this.#returnObservers, undefined);
    return grant;
  }

  /** @param {string | undefined} token */
  #nameOf(token) {
    const named = this.#userName === undefined ? undefined : `named ${this.#userName}`;
    return `${this.#generation} ${token ? (userOf(token) ?? named ?? `opaque ${token}`) : (named ?? "nobody")}`;
  }

  /**
   * Makes the grant that follows the last one.
   * @param {string | undefined} token
   */
  #succeed(token) {
    const [{ last }, name, isNamed] = [this, this.#nameOf(token), this.#userName !== undefined];
    const hasSubject = Boolean(token && userOf(token));
    const isOpaque = Boolean(token) && !hasSubject && !isNamed;
    const mayBeSame = isOpaque && last?.isOpaque;
    const isFirst = Boolean(token && isNamed && (last?.isAwaited || (last?.isOpaque && !hasSubject)));
    const isRenewal = last && (name === last.name || isFirst || (mayBeSame && (last.isRefused || this.#mints)));
    const returning = this.#absent?.name === name || (token && this.#absent?.token === token) ? this.#absent : undefined;
    const absent = token || isNamed ? undefined : (this.#absent ?? (last?.token || last?.isAwaited ? last : undefined));
    const ended = [last, this.#absent].filter((each) => each && !isRenewal && each !== absent && each !== returning);
    if (last && !isRenewal && !mayBeSame) this.session = returning?.session ?? new Session(undefined);
    const tenure = isRenewal ? last.tenure : (returning?.tenure ?? new Tenure());
    const isAwaited = !token && isNamed;
    const marks = { isOpaque, isRefused: false, isAwaited, standsIn: absent !== undefined };
    const grant = (this.last = { token, name, ...marks, edition: last?.edition ?? 0, tenure, session: this.session });
    this.#isNameDue ||= isNamed && hasSubject && !isRenewal && !returning;
    [this.#absent, tenure.isAway] = [absent, false];
    if (absent) absent.tenure.isAway = true;
    else this.#absentName = undefined;
    // If the `user` function has said that nobody was signed in, anybody may have made the anonymous calls.
    if (last && returning && !this.#user) last.tenure.heir = grant;
    for (const each of ended) each?.tenure.abort(new UserChangedError());
    // An opaque token may have been refused because its user has signed out, so the data goes even if calls go on.
    if (last && name !== last.name && !isFirst && !(isRenewal && this.#mints)) this.#notify(new UserChangedError());
    return grant;
  }

  /** @param {Error} cause */
  #notify(cause) {
    // In this order, the previous user's socket is gone before the watches start over. No listener hears anything in between.
    batch(() => [this.#pauseObservers, this.#observers].forEach((observers) => tell(observers, cause)));
  }
}

/**
 * @template T
 * @param {Set<(news: T) => void>} observers
 * @param {T} news
 */
function tell(observers, news) {
  for (const observer of Array.from(observers)) if (observers.has(observer)) observer(news);
}

/** The session token of the last answer. It is opaque here: gateways merge it with the position of each new answer. */
class Session {
  /** @type {Carried} */
  #current;
  /** False once two answers have overlapped. Tokens cannot be merged here, so only owners can then serve the session. */
  isWhole = true;

  /** @param {string | undefined} token */
  constructor(token) {
    this.#current = { token, number: 0 };
  }

  carry() {
    return this.#current;
  }

  /**
   * @param {Carried} carried
   * @param {string | null} token The token of the answer to the request that took `carried` along.
   */
  answered(carried, token) {
    if (token === null || token === this.#current.token || token === carried.token) return;
    this.isWhole &&= carried.number === this.#current.number;
    this.#current = { token, number: this.#current.number + 1 };
  }
}
