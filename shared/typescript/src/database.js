// Keeps the records of an outbox in IndexedDB. Each record belongs to one tab, which holds a Web Lock for as long as it
// lives. So whoever gets that lock may take its records. This module does not know what they mean.

import { randomHex } from "./json.js";

/**
 * @typedef {object} Stored A command in version 1 of the database. Times are milliseconds of the wall clock.
 * @property {string} name Its key in the database.
 * @property {string} tab
 * @property {number} sequence Orders the records of all tabs.
 * @property {string} user The result of the `user` function.
 * @property {import("./saved.js").Identity} identity
 * @property {string} kind
 * @property {string} [id] A creation has none.
 * @property {string} command
 * @property {string} body The JSON that is sent.
 * @property {import("./index.js").CommandOptions & { prefix?: string }} options They include the idempotency key.
 * @property {boolean} isKeyMade False if the application has chosen that key.
 * @property {string} [placeholder] The end of a creation's temporary id.
 * @property {number} madeAt
 * @property {number} [expiresAt] Its deadline, if it has one.
 * @property {number} [sentAt] The first attempt that may have been applied.
 * @property {boolean} [hasFailed] It is only listed, and waits for the user to repeat it.
 * @property {Refusal} [refusal] Set if that failure will not pass by itself.
 */
/**
 * @typedef {object} Refusal
 * @property {string} [rejected]
 * @property {{ name: string, message: string, problem?: import("./index.js").Problem }} [error]
 */
/** @typedef {{ placeholder: string, digits: string, usedAt: number }} StoredId The real end of a temporary id. */

const VERSION = 1;
const STORE = "commands";
const IDS = "ids";

export class Database {
  tab = randomHex();
  #name;
  /** @type {Promise<IDBDatabase> | undefined} */
  #connection;
  /** @type {Promise<() => void> | undefined} Resolves to the function that releases this tab's lock. */
  #lock;
  #isClosed = false;

  /** @param {string} name */
  constructor(name) {
    this.#name = `berth-outbox ${name}`;
  }

  /**
   * Stores some records and deletes others, all or none. Writes take effect in the order of the calls.
   * @param {Stored[]} records
   * @param {string[]} deleted
   * @param {StoredId[]} [ids]
   */
  write(records, deleted, ids = []) {
    return this.#transact("readwrite", (store) => {
      deleted.forEach((name) => store.delete(name));
      records.forEach((record) => store.put(record));
      ids.forEach((id) => store.transaction.objectStore(IDS).put(id));
      // Without this, the commit would need the page once more, which may be unloading.
      store.transaction.commit?.();
    });
  }

  /**
   * Returns what has become of a creation.
   * @param {string} placeholder
   */
  async find(placeholder) {
    /** @type {import("./temporary.js").Found} */
    const found = {};
    await this.#transact("readonly", (store) => {
      const id = store.transaction.objectStore(IDS).get(placeholder);
      const count = store.index("placeholder").count(placeholder);
      id.addEventListener("success", () => (found.digits = id.result?.digits));
      count.addEventListener("success", () => (found.isStored = count.result > 0));
    });
    return found;
  }

  /**
   * Lists a user's records without their contents.
   * @param {string} user
   */
  async survey(user) {
    /** @type {Pick<Stored, "name" | "tab" | "sequence" | "hasFailed">[]} */
    let found = [];
    await this.#transact("readonly", (store) => {
      const request = store.index("user").getAll(IDBKeyRange.bound([user], [user, []]));
      request.addEventListener("success", () => {
        found = request.result.map(({ name, tab, sequence, hasFailed }) => ({ name, tab, sequence, hasFailed }));
      });
    });
    return found;
  }

  /**
   * Returns the other tabs that have records of this user, and whether each still lives.
   * @param {string} user
   */
  async tabsOf(user) {
    /** @type {string[]} */
    const tabs = [];
    await this.#transact("readonly", (store) => {
      const request = store.index("user").openKeyCursor(IDBKeyRange.bound([user], [user, []]), "nextunique");
      forEachKey(request, ([, tab]) => tab !== this.tab && tabs.push(tab));
    });

    const isAlive = tabs.length > 0 ? await this.#liveness() : () => false;
    return tabs.map((tab) => ({ tab, isAlive: isAlive(tab) }));
  }

  /**
   * Moves a user's records from another tab to this one, if that tab has ended or does so within `waitMs`.
   * @param {{ user: string, tab: string, waitMs: number }} source
   * @param {(records: Stored[]) => Stored[]} choose Gets them in their order, and returns those to take.
   */
  async adopt({ user, tab, waitMs }, choose) {
    /** @type {Stored[]} */
    let taken = [];
    const move = (/** @type {IDBObjectStore} */ store) => {
      const request = store.index("user").getAll([user, tab]);
      request.addEventListener("success", () => {
        const records = request.result.sort((one, other) => one.sequence - other.sequence);
        taken = choose(records).map((record) => ({ ...record, tab: this.tab }));
        taken.forEach((record) => store.put(record));
      });
    };

    const how = waitMs > 0 ? { signal: AbortSignal.timeout(waitMs) } : { ifAvailable: true };
    const release = await acquire(this.#lockOf(tab), how).catch(() => undefined);
    if (!release) return [];

    try {
      await this.#transact("readwrite", move);
      release();
    } catch (error) {
      // A full storage refuses the move. Keeping the other tab's lock reserves its records just as well.
      if (taken.length > 0 && !this.#isClosed) {
        this.#lock = this.#lock?.then((releaseOthers) => () => void [releaseOthers(), release()]);
      } else {
        release();
        throw error;
      }
    }
    return taken;
  }

  /**
   * Deletes the records of ended tabs that were made before this time, without reading them, and ids as old.
   * @param {number} time
   */
  async expire(time) {
    const isAlive = await this.#liveness();
    await this.#transact("readwrite", (store) => {
      const request = store.index("age").openKeyCursor(IDBKeyRange.upperBound([time]));
      forEachKey(request, ([, tab], name) => isAlive(tab) || store.delete(name));

      const ids = store.transaction.objectStore(IDS);
      forEachKey(ids.index("age").openKeyCursor(IDBKeyRange.upperBound(time)), (_, name) => ids.delete(name));
    });
  }

  /** Leaves this tab's records to others, after the writes that have begun. */
  async close() {
    const written = this.write([], []).catch(() => {});
    this.#isClosed = true;
    await written;

    await this.#connection?.then((connection) => connection.close(), () => {});
    await this.#lock?.then((release) => release(), () => {});
  }

  /** @param {string} tab */
  #lockOf(tab) {
    return `${this.#name} ${tab}`;
  }

  async #liveness() {
    const { held = [] } = await navigator.locks.query();
    return (/** @type {string} */ tab) => held.some(({ name }) => name === this.#lockOf(tab));
  }

  /**
   * @param {IDBTransactionMode} mode
   * @param {(store: IDBObjectStore) => void} work
   * @returns {Promise<void>}
   */
  async #transact(mode, work) {
    if (this.#isClosed) throw new Error("the client is closed");
    const connection = await (this.#connection ??= this.#connect());

    // If a power failure could undo the note that a command was sent, it might be repeated after its key has expired.
    const transaction = connection.transaction([STORE, IDS], mode, { durability: "strict" });
    return new Promise((resolve, reject) => {
      transaction.addEventListener("complete", () => resolve());
      transaction.addEventListener("abort", () => reject(transaction.error));
      try {
        work(transaction.objectStore(STORE));
      } catch (error) {
        reject(error);
        transaction.abort();
      }
    });
  }

  async #connect() {
    if (!globalThis.indexedDB || !globalThis.navigator?.locks) {
      throw new Error("it needs IndexedDB and Web Locks, which browsers have with HTTPS or on localhost");
    }
    await (this.#lock ??= /** @type {Promise<() => void>} */ (acquire(this.#lockOf(this.tab), {})));

    const request = indexedDB.open(this.#name, VERSION);
    request.addEventListener("upgradeneeded", () => {
      const store = request.result.createObjectStore(STORE, { keyPath: "name" });
      store.createIndex("user", ["user", "tab"]);
      store.createIndex("age", ["madeAt", "tab"]);
      store.createIndex("placeholder", "placeholder");
      request.result.createObjectStore(IDS, { keyPath: "placeholder" }).createIndex("age", "usedAt");
    });
    await new Promise((resolve, reject) => {
      request.addEventListener("success", resolve);
      request.addEventListener("error", () => reject(request.error));
    });

    // The user may clear the site's data, and the application may delete the database.
    const forget = () => (this.#connection = void request.result.close());
    for (const event of ["close", "versionchange"]) request.result.addEventListener(event, forget);
    return request.result;
  }
}

/**
 * Resolves to the function that releases the lock, or to nothing if it is not available.
 * @param {string} name
 * @param {LockOptions} options
 * @returns {Promise<(() => void) | undefined>}
 */
function acquire(name, options) {
  return new Promise((resolve, reject) => {
    const hold = () => new Promise((release) => resolve(() => release(undefined)));
    navigator.locks.request(name, options, (lock) => (lock ? hold() : resolve(undefined))).catch(reject);
  });
}

/**
 * @param {IDBRequest<IDBCursor | null>} request
 * @param {(key: any, name: IDBValidKey) => unknown} visit
 */
function forEachKey(request, visit) {
  request.addEventListener("success", () => {
    if (request.result) visit(request.result.key, request.result.primaryKey);
    request.result?.continue();
  });
}
