// Takes one call from its start to its outcome: it waits for the call's turn and for a gateway, repeats attempts, and concludes what
// is known in the end. call.js makes the attempts.

import { DONE, Queue, TIMER_MAX_MS, controllerUnder, onAbort, sleep, unlessAborted } from "./abort.js";
import { CLAIM, Claim } from "./claim.js";
import { NotSentError, RefusedError, UnavailableError, UnknownOutcomeError, UserChangedError, boolean, positive } from "./errors.js";
import { Thrown } from "./http.js";
import { askBeforeLeaving } from "./lifecycle.js";
import { OF_HOOK } from "./outbox.js";
import { Failure, isForbiddenForGood } from "./retry.js";
import { SAVED } from "./saved.js";
import { HELD } from "./socket.js";
import { hasPlaceholder } from "./temporary.js";
import { Replaced } from "./turn.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./session.js").Grant} Grant */
/** @typedef {import("./turn.js").Turn} Turn */
/** @typedef {import("./saved.js").SavedRun} SavedRun */
/** @typedef {import("./index.js").CallOptions & { ordered?: boolean, [CLAIM]?: Claim, [OF_HOOK]?: boolean, [SAVED]?: SavedRun }} Options */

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
/** The least pause of a hook's command after a refusal that another call would take as final. */
const REFUSED_PAUSE_MS = 1000;

/** What the calls of one client share. */
export class Traffic {
  /**
   * @type {Map<string | undefined, Grant | undefined>} The latest keys whose outcome was unknown, and who sent them. Refusing a
   * repetition does not settle that.
   */
  doubtful = new Map();
  /** Calls with `until` have their own queue, so that they cannot hold up the commands that they wait for. */
  queues = { prompt: new Queue(IN_FLIGHT_MAX), waiting: new Queue(WAITING_MAX) };
  /** The time for which aborted attempts have waited since another one ended, and the moment up to which that is counted. */
  silence = { ms: 0, until: 0 };
  /** The conditions of the last command that a probe found stored. */
  probed = "";
}

export class Delivery {
  #transport;
  #traffic;
  #call;
  #attemptMs;
  #deadline;
  /** True if the deadline is the call's own. */
  #isFixed;
  #isOrdered;
  #isOfHook;
  /** True if it waits through an outage of any length. */
  #isPatient;
  /** True if an earlier call with its key may have been applied. */
  #isRepetition;
  #waits;
  #retry;
  #claim;
  #scope;
  /** @type {Turn | undefined} */
  #turn;
  /** @type {Promise<import("./abort.js").Lifetime | undefined> | undefined} Aborted when another user has come. */
  #tenure;
  /** @type {Failure | undefined} That of the last attempt. */
  #failure;
  /** @type {number | undefined} When the first attempt was sent that may have been applied. Only the wall clock counts sleep. */
  #doubtedAt;
  /** Its record, if it is to survive a reload. */
  #saved;
  /** The creations whose temporary ids it has. */
  #creations;

  /**
   * @param {import("./call.js").Transport} transport
   * @param {Traffic} traffic
   * @param {Call} call
   * @param {Options} options
   */
  constructor(transport, traffic, call, options) {
    this.#transport = transport;
    this.#traffic = traffic;
    this.#call = call;
    const deadlineMs = positive("deadlineMs", options.deadlineMs ?? transport.deadlineMs);
    this.#attemptMs = positive("attemptMs", options.attemptMs ?? transport.attemptMs);
    this.#isFixed = options.deadlineMs !== undefined;
    this.#isOfHook = options[OF_HOOK] === true && call.idempotencyKey !== undefined;
    this.#isPatient = this.#isOfHook && (this.#isFixed ? deadlineMs === Infinity : !transport.isLimited);
    this.#deadline = this.#isPatient ? Infinity : performance.now() + deadlineMs + (call.waitMs ?? 0);
    this.#isOrdered = boolean("ordered", options.ordered ?? transport.outbox.isOrdered);
    if (call.latest && !this.#isOrdered) throw new TypeError("latest needs ordered: true, because only a waiting command can be replaced");
    const texts = [targetOf(call), call.body ?? ""];
    for (const text of texts) transport.outbox.ids.seek(text, call.idempotencyKey !== undefined);
    this.#creations = texts.flatMap((text) => transport.outbox.ids.awaitedBy(text));
    this.#saved = options[SAVED];
    if (this.#saved?.restored) this.#continue(this.#saved);
    this.#isRepetition = traffic.doubtful.has(call.idempotencyKey);
    this.#waits = call.query?.some(([name]) => name === "until") ?? false;
    this.#retry = transport.newRetry(transport.attemptsMax);
    this.#claim = options[CLAIM] ?? new Claim();
    this.#claim.grant ??= traffic.doubtful.get(call.idempotencyKey);
    this.#scope = transport.scope(options.signal);
  }

  async run() {
    const [{ outbox, credentials }, call, { signal }] = [this.#transport, this.#call, this.#scope];
    /** @type {(() => void) | undefined} */
    let release;
    /** @type {Error | undefined} */
    let doubt;
    const stopAsking = call.idempotencyKey === undefined ? undefined : askBeforeLeaving(() => !this.#saved?.survivesReload);
    try {
      signal.throwIfAborted();
      if (this.#isOfHook) outbox.notePage();
      if (this.#isOfPage && globalThis.navigator?.onLine === false) this.#transport.reach.note(false);
      // This comes before any refusal, so that a failed run has a user too.
      let begun = this.#claim.begin(credentials, this.#isRepetition);
      this.#tenure = begun.catch(() => {}).then(() => this.#claim.tenure);
      if (this.#saved?.content.hasFailed) throw new NotSentError("it had failed before the page was loaded, and waits for a retry");
      if (call.idempotencyKey !== undefined) release = outbox.admit(call, this.#isOfHook && !this.#saved?.restored);
      this.#save();
      const turn = (this.#turn = call.family && this.#isOrdered ? outbox.enter(call, this.#isRepetition) : undefined);
      if (this.#saved?.restored) turn?.moveAhead(this.#saved.content.sequence);
      if (turn) turn.isTentative = call.replaceKey !== undefined;
      if (turn) onAbort(signal, () => signal.reason === DONE || turn.abandon());
      if (turn) void begun.then((grant) => grant.standsIn && outbox.setApart(turn), () => {});
      call.progress?.({ isRepetition: this.#isRepetition });
      for (;;) {
        try {
          const answer = await this.#repeat(begun);
          this.#saved?.delete();
          return answer;
        } catch (error) {
          if (!(error instanceof Replaced)) throw error;
          call.progress?.({ isReplaced: true });
          this.#saved?.delete();
          release = void release?.();
          await unlessAborted(error.decided, signal);
          if (error.outcome) throw error;
          if (performance.now() >= this.#deadline) throw late();
          // The newer command was aborted, so this one has its place back.
          [release, begun] = [outbox.admit(call, false), this.#renew()];
          void begun.catch(() => {});
          call.progress?.({ isReplaced: false });
          this.#saved?.save();
        }
      }
    } catch (error) {
      if (this.#isRepetition && error instanceof UserChangedError) await sleep(FOREIGN_KEY_PAUSE_MS, signal);
      const concluded = this.#conclude(error);
      if (!(concluded instanceof UnknownOutcomeError)) {
        if (concluded instanceof UnavailableError) this.#saved?.noteUnsent();
        if (signal.aborted || concluded instanceof NotSentError) this.#turn?.withdraw();
      } else if (!isFinalRefusal(error) && !this.#claim.isSuperseded) doubt = concluded;
      throw concluded;
    } finally {
      release?.();
      stopAsking?.();
      this.#turn?.leave(doubt);
      this.#scope.abort(DONE);
    }
  }

  /**
   * Takes over the deadline and the doubt of a command from before a reload.
   * @param {SavedRun} saved
   */
  #continue({ claim, content: { expiresAt, sentAt } }) {
    this.#isPatient = expiresAt === undefined;
    this.#deadline = performance.now() + (expiresAt ?? Infinity) - Date.now();
    this.#doubtedAt = sentAt;
    if (sentAt !== undefined) this.#traffic.doubtful.set(this.#call.idempotencyKey, claim.grant);
  }

  #save() {
    const [saved, { tenure }, now] = [this.#saved, this.#claim, Date.now()];
    if (!saved || saved.restored) return;

    const expiresAt = this.#isPatient ? undefined : now + this.#deadline - performance.now();
    saved.save({ body: this.#call.body, expiresAt, sentAt: this.#isRepetition ? now : undefined });
    // The token may still show that another user has made it.
    void this.#tenure?.then((actual) => actual !== tenure && saved.update());
  }

  /**
   * Returns what the caller is told, and remembers a key whose outcome is unknown.
   * @param {unknown} error
   */
  #conclude(error) {
    const [{ doubtful }, key, retry] = [this.#traffic, this.#call.idempotencyKey, this.#retry];
    // A wrapper of `fetch` may throw after it has sent the command.
    retry.isUnknown ||= doubtful.has(key) || error instanceof Thrown;
    if (retry.isUnknown && key !== undefined) doubtful.set(key, doubtful.get(key) ?? this.#claim.grant);
    if (doubtful.size > DOUBTFUL_KEYS_MAX) doubtful.delete(doubtful.keys().next().value);
    return retry.conclude(error instanceof Thrown ? error.cause : error, key);
  }

  /** @param {Promise<Grant>} begun The token for an attempt that starts at once. */
  async #repeat(begun) {
    const [call, turn, { signal }] = [this.#call, this.#turn, this.#scope];
    const opening = call.entity && !turn ? undefined : this.#transport.link.note(call.idempotencyKey !== undefined, turn?.isFirst === false);
    if (opening) await Promise.race([opening, sleep((this.#deadline - performance.now()) / 2, signal)]);
    if (turn && this.#waits) void this.#probe(turn);
    for (let isFresh = true, sent = call; ; isFresh = false) {
      if (!this.#isRepetition && !this.#retry.isUnknown) this.#saved?.noteUnsent();
      for (let obstacle; (obstacle = this.#obstacle()) || this.#isCutOff || !this.#hasTurn; isFresh = false) await this.#wait(obstacle);
      signal.throwIfAborted();
      this.#checkKey();
      const outcome = await (this.#needsProbe ? this.#attemptIfReached(sent) : this.#attempt(sent, isFresh ? begun : undefined));
      if (outcome !== HELD && !(outcome instanceof Failure)) return { ...outcome, hasSkippedWait: sent !== call };
      if (outcome === HELD) {
        if (performance.now() >= this.#deadline) throw turn?.refusal ?? new UnavailableError("no gateway took the request in time");
      } else if (this.#replacesKey(outcome)) {
        sent = call;
        turn?.return();
      } else if (turn && this.#waits && sent === call && outcome.refusesWait && performance.now() < this.#deadline) {
        // Later commands must not wait until other waits have ended.
        [sent, this.#retry.isUnknown] = [withoutWait(call), this.#retry.isUnknown || outcome.leavesUnknown];
        turn.return();
      } else {
        const pause = this.#judge(outcome);
        turn?.return(pause);
        if (!turn || turn.hasLeft) await sleep(pause, signal);
      }
    }
  }

  /**
   * Returns true if the command has taken another key, with which it keeps its place. The user may have got the right since a 403
   * was stored, but the old key would be refused until it expires.
   * @param {Failure} failure
   */
  #replacesKey(failure) {
    const call = this.#call;
    if (!call.replaceKey || !isForbiddenForGood(failure.toError()) || performance.now() >= this.#deadline || !call.replaceKey()) return false;
    [call.replaceKey, this.#retry.isUnknown, this.#doubtedAt] = [undefined, false, undefined];
    this.#isRepetition = this.#traffic.doubtful.has(call.idempotencyKey);
    if (this.#turn) this.#turn.isTentative = false;
    return true;
  }

  get #hasTurn() {
    return !this.#turn || this.#turn.permit() !== undefined;
  }

  /** True if a command is to wait for a gateway, instead of trying. A plain call does so only while others wait anyway. */
  get #isCutOff() {
    const { reach, attemptsMax } = this.#transport;
    if (!reach.isCutOff || this.#call.idempotencyKey === undefined) return false;
    return this.#isPatient || (reach.isAwaited && attemptsMax === Infinity);
  }

  get #isOfPage() {
    return this.#call.idempotencyKey !== undefined && this.#transport.outbox.servesPage;
  }

  /** True if an attempt would probably be lost. That would leave the outcome unknown, and fail the commands behind this one. */
  get #needsProbe() {
    return this.#isOfPage && this.#transport.reach.isCutOff && !this.#retry.isUnknown;
  }

  /** Returns what must happen first, besides the call's turn. It throws if a command needs an entity that was not created. */
  #obstacle() {
    const [call, { outbox, saved }] = [this.#call, this.#transport];
    const creating = this.#creations.find(({ pending }) => pending)?.pending;
    if (creating || call.idempotencyKey === undefined) return creating;

    const missing = this.#creations.filter(({ digits }) => digits === undefined);
    const mayBeCreated = missing.some(({ isForeign, isStored }) => !isForeign || isStored);
    if (mayBeCreated || hasPlaceholder(outbox.ids.resolve(targetOf(call)))) {
      if (this.#claim.tenure?.aborted) throw new UserChangedError();
      const reason = mayBeCreated ? "whose creation has not succeeded" : "that this client does not know; use the real id";
      const error = new NotSentError(`it has the temporary id of an optimistic row ${reason}`);
      throw Object.assign(error, { isRetryable: mayBeCreated });
    }
    return saved?.restoring() ?? this.#saved?.restored?.connecting;
  }

  /**
   * Waits for the obstacle. Without one, it waits until it is the command's turn, or if it is, until a gateway is reached.
   * @param {Promise<unknown> | undefined} obstacle
   */
  async #wait(obstacle) {
    const [turn, waiting] = [this.#turn, controllerUnder([this.#scope.signal])];
    const hasTurn = this.#hasTurn;
    const tooLate = () => {
      if (this.#failure && turn?.isFirst !== false) return this.#failure.toError();
      return hasTurn ? new UnavailableError("no gateway was reached before the deadline") : late();
    };
    void this.#tenure?.then((left) => left && onAbort(waiting.signal, onAbort(left, () => waiting.abort(left.reason))));
    const leftMs = this.#deadline - performance.now();
    const timer = leftMs < TIMER_MAX_MS ? setTimeout(() => waiting.abort(tooLate()), leftMs) : undefined;
    const woken = new Promise((resolve) => {
      const wake = () => resolve(undefined);
      if (turn) turn.onReady = () => (turn.refusal || (!hasTurn && !obstacle)) && wake();
      if (obstacle) void obstacle.then(wake);
      else if (hasTurn) this.#transport.reach.wait(wake, waiting.signal);
    });
    try {
      if (!turn?.refusal) await unlessAborted(woken, waiting.signal);
      if (turn?.refusal) throw turn.refusal;
      if (performance.now() >= this.#deadline) throw tooLate();
    } finally {
      clearTimeout(timer);
      waiting.abort(DONE);
    }
  }

  /** Throws once the cluster may have forgotten the key of an attempt, because a repetition could then take effect twice. */
  #checkKey() {
    const ageMs = this.#doubtedAt === undefined ? 0 : Date.now() - this.#doubtedAt;
    if (!(this.#isPatient || this.#saved?.restored) || (ageMs >= 0 && ageMs <= (this.#transport.outbox.keySeconds * 1000) / 2)) return;
    throw new UnavailableError("it was sent so long ago that its idempotency key may expire");
  }

  async #renew() {
    const grant = await this.#claim.renew(this.#transport.credentials, this.#isRepetition || this.#retry.isUnknown);
    this.#checkKey();
    return grant;
  }

  /**
   * Lets a probe stand in for an attempt during an outage, so that the command stays certainly unsent.
   * @param {Call} call
   */
  async #attemptIfReached(call) {
    const probing = this.#transport.reach.check();
    await this.#wait(probing);
    if (await probing) return this.#attempt(call, undefined);

    const { message, cause, isUntrusted = false } = this.#transport.probeFailure;
    return Object.assign(new Failure("unreached", message, cause), { isUntrusted });
  }

  /**
   * Passes the token on once the command's record says that it is being sent.
   * @param {Promise<Grant>} granting
   */
  async #afterSaving(granting) {
    const grant = await granting;
    if (this.#scope.signal.aborted) return grant;

    // If commands with `latest` come faster than the storage writes, none would ever be sent.
    this.#turn?.pin();
    if (this.#turn?.isFirst) await this.#transport.saved?.catchUp();
    if (this.#scope.signal.aborted) return grant;

    await this.#saved?.noteSending(this.#call.idempotencyKey);
    return grant;
  }

  /**
   * @param {Call} call
   * @param {Promise<Grant> | undefined} begun
   */
  async #attempt(call, begun) {
    const [transport, turn, { signal }, { queues }] = [this.#transport, this.#turn, this.#scope, this.#traffic];
    // A long poll would keep its place for ever, and a command behind another one shares the socket of that.
    const queue = call.waitMs || turn?.isFirst === false ? undefined : queues[this.#waits ? "waiting" : "prompt"];
    const hasPlace = !queue || queue.tryEnter();
    if (!hasPlace) this.#deadline = await awaitPlace(queue, this.#deadline, this.#isFixed, signal);
    const grant = () => (begun && hasPlace ? begun : this.#renew());
    const credential = this.#saved ? () => this.#afterSaving(grant()) : grant;
    const [address, sentAt, time] = [transport.address, performance.now(), Date.now()];
    try {
      const outcome = await transport.attempt(call, { signal, attemptMs: this.#attemptMs, remainingMs: this.#deadline - sentAt, credential, turn });
      if (queue && (outcome instanceof Failure ? !outcome.isRetryable : outcome !== HELD)) queue.answeredAt = performance.now();
      if (this.#retry.isUnknown || (outcome instanceof Failure && outcome.leavesUnknown)) this.#doubtedAt ??= time;
      return outcome;
    } finally {
      queue?.leave();
      if (queue && !this.#waits) this.#noteSilence(address, sentAt);
    }
  }

  /**
   * Returns the pause before the next attempt, or throws if there is none.
   * @param {Failure} failure
   */
  #judge(failure) {
    // A read that was cut off must not wait for another attempt, which would be refused.
    if (this.#call.idempotencyKey === undefined && this.#claim.grant?.tenure.aborted) throw new UserChangedError();
    const pause = this.#retry.judge((this.#failure = failure), this.#deadline - performance.now());
    this.#scope.signal.throwIfAborted();
    // A hook would wait for hours without a sign, and so would all commands behind this one.
    if (this.#isOfHook && failure.needsRepair) throw failure.toError();
    if (pause !== undefined) return pause;
    // A token function may return an expired token for a while, and a proxy may have lost its routes.
    const mayPass = (failure.renewsToken && this.#claim.grant?.token) || (failure.isAstray && this.#transport.hasStreamed);
    if (this.#isPatient && mayPass) return REFUSED_PAUSE_MS * (1 + Math.random());
    throw failure.toError();
  }

  /**
   * Callers that abort before an attempt's time limit find a silent gateway only together. Overlapping waits count once.
   * @param {string} address
   * @param {number} sentAt
   */
  #noteSilence(address, sentAt) {
    const [now, { silence }, { attemptMs }] = [performance.now(), this.#traffic, this.#transport];
    const ms = this.#scope.signal.aborted ? silence.ms + now - Math.max(sentAt, silence.until) : 0;
    if (ms > attemptMs) this.#transport.avoid(address);
    this.#traffic.silence = { ms: ms > attemptMs ? 0 : ms, until: now };
  }

  /**
   * Lets later commands pass one that waits for `until`. Over HTTP, nothing tells when the wait begins. So while others are behind
   * it, the command is sent again without the conditions, and its key makes that return the stored outcome.
   * @param {Turn} turn
   */
  async #probe(turn) {
    const [call, { signal }] = [this.#call, this.#scope];
    const limits = { signal, attemptMs: this.#attemptMs, remainingMs: Infinity, credential: () => this.#renew() };
    const conditions = JSON.stringify([call.path[1], call.query]);
    for (let pause = 0; !signal.aborted; ) {
      await new Promise((resolve) => {
        turn.onBlocking = () => resolve(undefined);
        if (turn.isBlocking) resolve(undefined);
      });
      pause ||= conditions === this.#traffic.probed ? PROBE_AGAIN_PAUSE_MS : PROBE_PAUSE_MS;
      await sleep(pause, signal);
      if (!turn.isBlocking || signal.aborted) continue;
      // This may be the copy that is applied, whatever the first one is answered.
      this.#retry.isUnknown = true;
      const outcome = await this.#transport.attempt({ ...withoutWait(call), settle: undefined }, limits).catch(() => HELD);
      if (outcome instanceof Failure ? outcome.problem?.code === "rejected" : outcome !== HELD) {
        this.#traffic.probed = conditions;
        return turn.leave();
      }
      pause *= 2;
    }
  }
}

/**
 * Returns a text with all ids that a call addresses.
 * @param {Call} call
 */
function targetOf({ path, query = [] }) {
  return `${path} ${query}`;
}

function late() {
  return new NotSentError("its deadline passed while it waited for earlier ones in its queue");
}

/**
 * Such a refusal cannot disprove a lost attempt, because a deployment may have come between them. But it holds up no other command.
 * @param {unknown} error
 */
function isFinalRefusal(error) {
  if (!(error instanceof RefusedError)) return false;
  const failure = Failure.refused(error.problem);
  return failure.needsRepair || (!error.isRetryable && !failure.leavesUnknown);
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
