// Takes over the commands that the current user has left in tabs that have ended, and runs them again.
//
// A tab does so at once when it learns who its user is, and puts those commands before its own. Later it waits a few
// seconds for each ended tab, because that may only be reloading, and should then keep the order of its commands.

import { onAbort, sleep } from "./abort.js";
import { Claim } from "./claim.js";
import { IN_BROWSER, observePage } from "./lifecycle.js";
import { OF_HOOK } from "./outbox.js";
import { CommandStore } from "./runs.js";
import { SavedRun } from "./saved.js";
import { fingerprintOf, userOf } from "./token.js";

/** @typedef {import("./database.js").Stored} Stored */
/** @typedef {import("./saved.js").Owner} Owner */
/** @typedef {import("./session.js").Grant} Grant */

const LOOK_INTERVAL_MS = 2000;
/** The lock of a page may outlast the start of the page that replaces it. */
const UNLOAD_MS = 1000;
const RETRY_PAUSE_MS = 500;
/** If a gateway answers so many probes in a row and no socket opens, the client goes on without one. */
const PROBES_MAX = 10;
const RECORD_LIFE_MS = 7 * 24 * 3_600_000;
/** Puts a sequence number before those of all own commands. */
const AHEAD = -(2 ** 40);

export class Restorer {
  #client;
  #transport;
  #saved;
  /** Aborted when the client is closed. */
  #signal;

  /**
   * @param {import("./index.js").Client} client
   * @param {import("./call.js").Transport} transport
   * @param {import("./saved.js").SavedRuns} saved
   */
  constructor(client, transport, saved) {
    this.#client = client;
    this.#transport = transport;
    this.#saved = saved;
    this.#signal = transport.scope(undefined).signal;
  }

  /**
   * A server that renders the page has nothing to restore.
   * @param {import("./index.js").Client} client
   * @param {import("./call.js").Transport} transport
   */
  static start(client, transport) {
    if (transport.saved && IN_BROWSER) void new Restorer(client, transport, transport.saved).#run();
  }

  async #run() {
    const [{ credentials }, saved, signal] = [this.#transport, this.#saved, this.#signal];
    saved.onOwner = (owner) => this.#restore(owner);
    onAbort(signal, credentials.observe(() => saved.refresh()));
    // A sign-out is often followed by a redirect at once.
    onAbort(signal, observePage(() => [credentials.checkUser(), saved.refresh()]));
    // The application's functions may need the result of `connect`.
    await Promise.resolve();

    for (let ended = /** @type {string[]} */ ([]); !signal.aborted; ) {
      credentials.checkUser();
      await saved.restoring();
      await sleep(LOOK_INTERVAL_MS, signal);

      const [{ owner }, before] = [saved, ended];
      if (!owner || saved.restoring()) continue;
      const tabs = (await this.#tabsOf(owner)).filter(({ isAlive }) => !isAlive);
      ended = tabs.map(({ tab }) => tab);
      const due = tabs.filter(({ tab }) => before.includes(tab));
      if (due.length > 0 && (await this.#transport.reach.check())) await this.#adoptAll(owner, due, false);
    }
  }

  /** @param {Owner} owner */
  async #restore(owner) {
    const tabs = await this.#tabsOf(owner);
    if (tabs.length > 0) await this.#adoptAll(owner, tabs, true);
    if (this.#isCurrent(owner)) void this.#saved.tolerate(this.#saved.database.expire(Date.now() - RECORD_LIFE_MS));
  }

  /** @param {Owner} owner */
  async #tabsOf({ user }) {
    /** @type {{ tab: string, isAlive: boolean }[]} */
    let tabs = [];
    await this.#saved.tolerate(this.#saved.database.tabsOf(user).then((found) => (tabs = found)));
    return tabs;
  }

  /**
   * @param {Owner} owner
   * @param {{ tab: string, isAlive: boolean }[]} tabs
   * @param {boolean} isAhead
   */
  async #adoptAll(owner, tabs, isAhead) {
    const grant = await this.#grantOf(owner);
    if (!grant?.token) return;
    const [saved, subject, fingerprint] = [this.#saved, userOf(grant.token), await fingerprintOf(grant.token)];

    let needsPrincipal = false;
    const isOwn = (/** @type {Stored} */ { identity }) => {
      if (identity.subject !== undefined && identity.subject !== subject) return false;
      if (identity.principal === undefined) return true;
      // The gateway gives equal tokens the same name, so an offline page need not ask it.
      if (fingerprint && identity.fingerprint === fingerprint) owner.identity.principal ??= identity.principal;
      needsPrincipal ||= owner.identity.principal === undefined;
      return identity.principal === owner.identity.principal;
    };
    const choose = (/** @type {Stored[]} */ records) => {
      const own = this.#isCurrent(owner) ? records.filter((record) => !hasExpired(record) && isOwn(record)) : [];
      return own.map((record) => ({ ...record, sequence: (saved.sequence += 1) + (isAhead ? AHEAD : 0) }));
    };
    const adopt = async (/** @type {(typeof tabs)[number]} */ { tab, isAlive }) => {
      const records = await saved.database.adopt({ user: owner.user, tab, waitMs: isAlive ? UNLOAD_MS : 0 }, choose);
      if (records.length > 0 && !saved.isClosed) this.#resume(records, grant, isAhead);
    };

    await saved.tolerate(Promise.all(tabs.map(adopt)));
    if (!needsPrincipal) return;
    await this.#connect();
    await saved.tolerate(Promise.all(tabs.map(adopt)));
  }

  /**
   * @param {Stored[]} records
   * @param {Grant} grant
   * @param {boolean} isAhead
   */
  #resume(records, grant, isAhead) {
    /** @type {NonNullable<SavedRun["restored"]>} */
    const restored = { isAhead, connecting: this.#connect().then(() => void (restored.connecting = undefined)) };

    for (const record of records) {
      const { kind, id, command } = record;
      /** @type {import("./runs.js").Send} */
      const send = async (body, how) => {
        const options = { ...how, [OF_HOOK]: true };
        if (id === undefined) return this.#client.createEntity(kind, command, body, options);
        return this.#client.entity(kind, id).execute(command, body, options);
      };

      const run = new SavedRun(this.#saved, Object.assign(new Claim(), { grant }), record);
      run.restored = restored;
      run.save();
      new CommandStore(send, { kind, id, command }, this.#transport).resume(run);
    }
  }

  /** @param {Owner} owner */
  #isCurrent(owner) {
    this.#saved.refresh();
    return this.#saved.owner === owner && !this.#signal.aborted;
  }

  /**
   * Waits for a token of this user, because the `user` function alone may be out of date.
   * @param {Owner} owner
   */
  async #grantOf(owner) {
    while (this.#isCurrent(owner)) {
      const grant = await this.#transport.credentials.current().catch(() => undefined);
      if (grant?.token && grant.tenure === owner.tenure) return grant;
      await sleep(RETRY_PAUSE_MS, this.#signal);
    }
    return undefined;
  }

  /** Waits for a gateway, and if possible for its socket, which names the user and tells how long keys are kept. */
  async #connect() {
    const [{ link, reach }, waiting] = [this.#transport, this.#transport.scope(undefined)];
    const release = link.hold(() => link.socket && waiting.abort());

    for (let answers = 0; !link.socket && !waiting.signal.aborted; ) {
      answers = (await reach.check()) ? answers + 1 : 0;
      if (answers >= (link.isEnabled ? PROBES_MAX : 1)) break;
      await sleep(answers > 0 ? RETRY_PAUSE_MS : LOOK_INTERVAL_MS, waiting.signal);
    }

    release();
    waiting.abort();
  }
}

/**
 * A page that never dismisses its failed runs must not collect them for ever.
 * @param {Stored} record
 */
function hasExpired({ hasFailed, madeAt }) {
  return hasFailed && madeAt < Date.now() - RECORD_LIFE_MS;
}
