// Ties calls to their users, so that no attempt is ever sent as somebody else. This module does no I/O.

import { UserChangedError } from "./errors.js";

/** @typedef {import("./session.js").Credentials} Credentials */
/** @typedef {import("./session.js").Grant} Grant */

/** The key under which the options of a call may hold its `Claim`. */
export const CLAIM = Symbol("claim");

/** The user of a call has no token now, but may return. */
export class Absence extends UserChangedError {}

/** Ties a call, with all its attempts and repetitions, to the user who made it. */
export class Claim {
  /** @type {Grant | undefined} Undefined until the token function has answered. */
  grant;
  /** @type {Grant | undefined} Stands in if the function throws or hangs. Whoever signs in next has not made the call. */
  #before;

  get tenure() {
    return (this.grant ?? this.#before)?.tenure;
  }

  /** True while nothing of the call may be shown. */
  get hasLapsed() {
    return Boolean(this.tenure?.aborted || this.tenure?.isAway);
  }

  /** True once the calls that may still be sent are certainly another user's. An opaque token may only have been rotated. */
  get isSuperseded() {
    return Boolean(this.grant?.tenure.aborted && !this.grant.isOpaque);
  }

  /**
   * Learns who makes the call, and returns the token for an attempt that starts at once.
   * @param {Credentials} credentials
   * @param {boolean} isInDoubt True if an earlier call with this idempotency key may have been applied.
   */
  async begin(credentials, isInDoubt) {
    const { isAsking } = credentials;
    const answer = credentials.current();
    this.grant ??= this.#before;
    this.#before = credentials.last;
    const grant = this.#admit(await answer, isInDoubt);
    // That answer was requested before this call was made. An opaque token is not asked for again, as each call may mint one.
    return isAsking && !grant.isOpaque ? this.renew(credentials, isInDoubt) : grant;
  }

  /**
   * Returns the token for a later attempt, or throws a `UserChangedError`.
   * @param {Credentials} credentials
   * @param {boolean} isInDoubt True if the command may have been applied.
   */
  async renew(credentials, isInDoubt) {
    const { last } = credentials;
    this.grant ??= this.#before;
    const isReplaced = this.grant?.isOpaque && this.grant.isRefused && last && last !== this.grant;
    return this.#admit(isReplaced ? last : await credentials.current(), isInDoubt);
  }

  /**
   * @param {Grant} next
   * @param {boolean} isInDoubt
   */
  #admit(next, isInDoubt) {
    const own = this.grant;
    if (own && own.name !== next.name) {
      if (own.tenure !== next.tenure) throw own.tenure.aborted ? new UserChangedError() : new Absence();
      if (own.isAwaited) return (this.grant = next);
      // Both are opaque, and perhaps of one user. Idempotency keys belong to a user, so a wrong guess could apply a command twice.
      if (!own.isRefused) return own;
      if (isInDoubt) throw new UserChangedError();
    }
    return (this.grant = next);
  }
}
