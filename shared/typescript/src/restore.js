// Takes over the commands that the current user has left in tabs that have ended, and runs them again.
//
// A tab does so when it learns who its user is, and before it sends a run. Otherwise it waits a few seconds for each
// ended tab, because that may only be reloading. Each command takes its place in the queue by the time of its call.

import { onAbort, sleep } from "./abort.js";
import { Claim } from "./claim.js";
import { IN_BROWSER, observePage } from "./lifecycle.js";
import { OF_HOOK } from "./outbox.js";
import { CommandStore } from "./runs.js";
import { SavedRun } from "./saved.js";
import { fingerprintOf, userOf } from "./token.js";
import { noteSequence } from "./turn.js";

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

export class Restorer {
  #client;
  #transport;
  #saved;
  /** Aborted when the client is closed. */
  #signal;
  /** Resolves once the records that are being taken over have their places in the queues. */
  #moving = Promise.resolve();
  /** @type {Set<string>} The ended tabs that runs have waited for. What is left in them must not delay each run. */
  #visited = new Set();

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
    saved.catchUp = () => this.#catchUp();
    this.#transport.outbox.ids.lookUp = (placeholder) => this.#lookUp(placeholder);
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
      // During an outage, an idle tab leaves them to the one in which the user goes on working.
      const { outbox, reach } = this.#transport;
      if (due.length > 0 && (outbox.unsent > 0 || (await reach.check()))) await this.#adoptAll(owner, due);
    }
  }

  /** @param {Owner} owner */
  async #restore(owner) {
    const saved = this.#saved;
    this.#visited.clear();
    const records = await this.#read(saved.database.survey(owner.user), []);
    for (const { sequence } of records) noteSequence(sequence);

    const count = async () => {
      const ended = new Set((await this.#tabsOf(owner)).flatMap(({ tab, isAlive }) => (isAlive ? [] : [tab])));
      const waiting = records.filter(({ tab, hasFailed }) => ended.has(tab) && !hasFailed);
      if (this.#isCurrent(owner)) saved.unadopted = new Set(waiting.map(({ name }) => name));
    };
    if (records.some(({ tab }) => tab !== saved.database.tab) && (await this.#grantOf(owner, count))) {
      await this.#adoptAll(owner, await this.#tabsOf(owner));
    }

    if (!this.#isCurrent(owner)) return;
    saved.unadopted.clear();
    void saved.tolerate(saved.database.expire(Date.now() - RECORD_LIFE_MS));
  }

  async #catchUp() {
    const { owner } = this.#saved;
    if (!owner) return;

    const tabs = (await this.#tabsOf(owner)).filter(({ tab, isAlive }) => !isAlive && !this.#visited.has(tab));
    if (tabs.length > 0) await this.#adoptAll(owner, tabs);
    for (const { tab } of tabs) this.#visited.add(tab);
    await this.#moving;
  }

  /**
   * Finds the real id of another page's creation. If that is still stored, this page first tries to take it over.
   * @param {string} placeholder
   */
  async #lookUp(placeholder) {
    const find = () => this.#read(this.#saved.database.find(placeholder), {});
    const found = await find();
    if (found.digits !== undefined || !found.isStored) return found;

    await this.#saved.restoring();
    await this.#catchUp();
    return find();
  }

  /** @param {Owner} owner */
  #tabsOf({ user }) {
    return this.#read(this.#saved.database.tabsOf(user), []);
  }

  /**
   * @template T
   * @param {Promise<T>} reading
   * @param {T} fallback The result if the storage fails or hangs.
   */
  async #read(reading, fallback) {
    let result = fallback;
    await this.#saved.tolerate(reading.then((found) => (result = found)));
    return result;
  }

  /**
   * @param {Owner} owner
   * @param {{ tab: string, isAlive: boolean }[]} tabs
   */
  async #adoptAll(owner, tabs) {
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
    const choose = (/** @type {Stored[]} */ records) =>
      this.#isCurrent(owner) ? records.filter((record) => !hasExpired(record) && isOwn(record)) : [];
    /** @type {(source: (typeof tabs)[number]) => Promise<void>} */
    const adopt = async ({ tab, isAlive }) => {
      const records = await saved.database.adopt({ user: owner.user, tab, waitMs: isAlive ? UNLOAD_MS : 0 }, choose);
      if (records.length > 0 && !saved.isClosed) this.#resume(records, grant, adopted);
    };

    const move = () => (this.#moving = this.#moving.then(() => saved.tolerate(Promise.all(tabs.map(adopt)))));
    const adopted = move().then(() => (needsPrincipal ? this.#connect().then(move) : undefined));
    await adopted;
  }

  /**
   * @param {Stored[]} records
   * @param {Grant} grant
   * @param {Promise<void>} adopted Until it resolves, older records may come from other tabs.
   */
  #resume(records, grant, adopted) {
    const ready = Promise.all([this.#connect(), adopted]);
    /** @type {NonNullable<SavedRun["restored"]>} */
    const restored = { connecting: ready.then(() => void (restored.connecting = undefined)) };

    for (const record of records) {
      const { kind, id, command } = record;
      /** @type {import("./runs.js").Send} */
      const send = async (body, how) => {
        const options = { ...how, [OF_HOOK]: true };
        if (id === undefined) return this.#client.createEntity(kind, command, body, options);
        return this.#client.entity(kind, id).execute(command, body, options);
      };

      noteSequence(record.sequence);
      this.#saved.unadopted.delete(record.name);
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
   * @param {() => Promise<void>} [beforeAsking]
   */
  async #grantOf(owner, beforeAsking) {
    while (this.#isCurrent(owner)) {
      await beforeAsking?.();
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
