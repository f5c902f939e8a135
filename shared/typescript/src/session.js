// The session token of the last answer. It is opaque here: gateways merge it with the position of each new answer.

/** @typedef {{ token: string | undefined, number: number }} Carried What a request takes along. */

export class Session {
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
