// Mirrors the runs of hooks in the database, so that they survive a reload. restore.js brings them back.
//
// 1. The database has a run only while its user is signed in to this tab.
// 2. A record says that it was sent before that happens. If this cannot be stored, the record is deleted.
// 3. Storage that fails or hangs never stops a command.

import { Database } from "./database.js";
import { messageOf } from "./errors.js";
import { randomHex } from "./json.js";
import { fingerprintOf, userOf } from "./token.js";
import { nextSequence } from "./turn.js";

/** @typedef {import("./database.js").Stored} Stored */
/** @typedef {import("./claim.js").Claim} Claim */
/**
 * @typedef {object} Identity What else is known of a user. A page that was loaded offline may know none of it.
 * @property {string} [subject] The issuer and subject of their JWT.
 * @property {string} [principal] The gateway's name for them.
 * @property {string} [fingerprint] That of their latest token that a gateway has confirmed, or else of their first.
 */
/** @typedef {{ user: string, tenure: import("./session.js").Grant["tenure"], identity: Identity }} Owner */
/** @typedef {Omit<Stored, "tab" | "user" | "identity">} Content */

/** The key under which the options of a command may hold its `SavedRun`. */
export const SAVED = Symbol("saved");
/** Storage that takes longer than this is not waited for until it answers again. */
const STALL_MS = 10_000;

export class SavedRuns {
  /** @type {Owner | undefined} Who is signed in. */
  owner;
  /** @type {(owner: Owner) => Promise<void>} Restores the records of a user who has signed in. It never throws. */
  onOwner = async () => {};
  /** Takes over the records of tabs that have just ended. It never throws. */
  catchUp = async () => {};
  /** @type {Set<string>} The names of the waiting records that are not restored until a token confirms their user. */
  unadopted = new Set();
  isClosed = false;
  #transport;
  /** @type {WeakMap<object, Identity>} By tenure, which outlasts a sign-out. */
  #identities = new WeakMap();
  /** @type {WeakMap<Identity, string>} The token from which each has its fingerprint. */
  #fingerprinted = new WeakMap();
  /** @type {Set<SavedRun>} */
  #runs = new Set();
  /** @type {Set<SavedRun>} Those whose records are to be written or deleted. */
  #changed = new Set();
  /** @type {import("./database.js").StoredId[]} Those that are to be written. */
  #ids = [];
  /** @type {Promise<void> | undefined} The write that will take `#changed`. */
  #nextWrite;
  /** @type {Promise<void> | undefined} */
  #restoring;
  #isStalled = false;
  #hasWarned = false;

  /**
   * @param {import("./index.js").Options} options
   * @param {import("./call.js").Transport} transport
   */
  constructor({ outbox, token, user }, transport) {
    if (typeof outbox !== "string" || outbox === "") throw new TypeError('outbox must be a name, such as "chat"');
    if (!user) throw new TypeError("outbox needs the function user, so that nobody gets another user's commands");
    if (!token) throw new TypeError("outbox needs a token function, because the client cannot check whose cookie it sends");

    this.#transport = transport;
    this.database = new Database(outbox);
    transport.outbox.ids.observe((placeholder) => {
      for (const run of this.#runs) if (run.refersTo(placeholder)) void this.save(run);

      // The temporary id may outlast this page, for example in its address.
      const digits = transport.outbox.ids.resolve(placeholder);
      if (digits === placeholder || !transport.outbox.ids.lookUp) return;
      this.#ids.push({ placeholder, digits, usedAt: Date.now() });
      void this.#schedule();
    });
  }

  /** Returns a promise while new commands must wait, because those from before a reload come first. */
  restoring() {
    this.refresh();
    return this.#restoring;
  }

  /** Follows what the client has learned about its user. */
  refresh() {
    if (this.isClosed) return;
    const { last, userName: user } = this.#transport.credentials;
    const tenure = user === undefined ? undefined : last?.tenure;

    if (tenure !== this.owner?.tenure || user !== this.owner?.user) {
      this.#warnOfSignOut(tenure);
      this.unadopted.clear();
      const identity = (tenure && this.#identities.get(tenure)) ?? {};
      const owner = (this.owner = tenure && user !== undefined ? { user, tenure, identity } : undefined);
      if (tenure) this.#identities.set(tenure, identity);
      this.#saveAll();
      this.#restoring = owner && Promise.resolve(owner).then(this.onOwner).then(() => {
        if (this.owner === owner) this.#restoring = undefined;
      });
    }
    if (this.owner && last?.token) this.#identify(this.owner, last.token);
  }

  /**
   * Resolves once the record is on disk, or that has failed.
   * @param {SavedRun} run
   */
  save(run) {
    this.#runs.add(run);
    return this.#schedule(run);
  }

  /** @param {SavedRun} run */
  delete(run) {
    if (this.#runs.delete(run)) void this.#schedule(run);
  }

  /** @param {SavedRun} run */
  has(run) {
    return this.#runs.has(run);
  }

  /**
   * True if the run has a record, and storage has never failed.
   * @param {SavedRun} run
   */
  stores(run) {
    return !this.#hasWarned && this.#runs.has(run) && this.owner !== undefined && run.claim.tenure === this.owner.tenure;
  }

  /** Leaves the records to the user's next client. */
  close() {
    if (this.isClosed) return;
    this.#transport.credentials.checkUser();
    void this.#write();
    this.isClosed = true;
    void this.database.close();
  }

  /**
   * Waits for work in the database, unless that fails or hangs.
   * @param {Promise<unknown>} work
   * @returns {Promise<void>}
   */
  tolerate(work) {
    return new Promise((resolve) => {
      const giveUp = () => {
        this.#isStalled = true;
        this.#warn("the browser's storage does not answer");
        resolve();
      };
      const timer = setTimeout(giveUp, this.#isStalled ? 0 : STALL_MS);
      void work.catch((error) => this.#warn(error)).then(() => {
        this.#isStalled = false;
        clearTimeout(timer);
        resolve();
      });
    });
  }

  /**
   * @param {Owner} owner
   * @param {string} token
   */
  #identify({ tenure, identity }, token) {
    const { socket } = this.#transport.link;
    if (socket?.grant.tenure === tenure && socket.principal !== identity.principal) {
      identity.principal = socket.principal;
      this.#saveAll();
    }

    // A refresh may change any claim, and the next page will have the newer token.
    const known = this.#fingerprinted.get(identity);
    const chosen = (socket?.grant.tenure === tenure ? socket.confirmedToken : undefined) ?? known ?? token;
    if (chosen === known) return;
    this.#fingerprinted.set(identity, chosen);
    identity.subject = userOf(token);
    this.#saveAll();
    void fingerprintOf(chosen).then((fingerprint) => {
      if (this.#fingerprinted.get(identity) !== chosen) return;
      identity.fingerprint = fingerprint;
      this.#saveAll();
    });
  }

  #saveAll() {
    for (const run of this.#runs) void this.#schedule(run);
  }

  /** @param {SavedRun} [run] */
  #schedule(run) {
    if (run) this.#changed.add(run);
    return (this.#nextWrite ??= Promise.resolve().then(() => this.#write()));
  }

  async #write() {
    this.refresh();
    const [{ owner, database }, changed, ids] = [this, [...this.#changed], this.#ids.splice(0)];
    this.#changed.clear();
    this.#nextWrite = undefined;
    if (this.isClosed || changed.length + ids.length === 0) return;

    const [records, deleted] = /** @type {[Stored[], string[]]} */ ([[], []]);
    for (const run of changed) {
      if (owner && this.#runs.has(run) && run.claim.tenure === owner.tenure) {
        const content = run.resolved(this.#transport.outbox.ids);
        records.push({ ...content, tab: database.tab, user: owner.user, identity: owner.identity });
      } else deleted.push(run.content.name);
    }

    // An older form of a record may stay only if it is still right to send it as a new command.
    const outdated = records.filter(({ sentAt, hasFailed }) => sentAt !== undefined || hasFailed);
    const retreat = (/** @type {unknown} */ error) => {
      this.#warn(error);
      return database.write([], [...deleted, ...outdated.map(({ name }) => name)]);
    };
    await this.tolerate(database.write(records, deleted, ids).catch(retreat));
  }

  /** @param {Owner["tenure"] | undefined} next */
  #warnOfSignOut(next) {
    const tenure = this.owner?.tenure;
    const lost = [...this.#runs].filter(({ claim, content }) => claim.tenure === tenure && !content.refusal);
    if (!tenure || tenure === next || lost.length === 0) return;

    console.warn(
      `berth: a sign-out has deleted the user's unsent commands (${lost.length}) from storage. ` +
        "A reload or another user discards them for good. Check berth.unsent before you sign a user out.",
    );
  }

  /** @param {unknown} cause */
  #warn(cause) {
    if (this.#hasWarned || this.isClosed) return;
    this.#hasWarned = true;
    console.warn(`berth: the outbox cannot store commands, so a reload loses them: ${messageOf(cause) || cause}`);
  }
}

/** The record of one run. */
export class SavedRun {
  /** @type {{ connecting?: Promise<void> } | undefined} Set if it comes from another tab. It waits for `connecting`. */
  restored;
  #all;
  /** @type {Promise<void> | undefined} */
  #noted;

  /**
   * @param {SavedRuns} all
   * @param {Claim} claim
   * @param {Omit<Content, "name" | "sequence" | "body" | "madeAt"> & Partial<Content>} content
   */
  constructor(all, claim, content) {
    this.#all = all;
    this.claim = claim;
    /** @type {Content} */
    this.content = { name: randomHex(), sequence: nextSequence(), body: "", madeAt: Date.now(), ...content };
  }

  get survivesReload() {
    return this.#all.stores(this);
  }

  /** @param {Partial<Content>} [change] */
  save(change) {
    Object.assign(this.content, change);
    void this.#all.save(this);
  }

  /**
   * Like `save`, but a run that has no record gets none.
   * @param {Partial<Content>} [change]
   */
  update(change) {
    if (this.#all.has(this)) this.save(change);
  }

  delete() {
    this.#all.delete(this);
  }

  /**
   * Resolves once the command may be sent with this key.
   * @param {string | undefined} idempotencyKey
   */
  noteSending(idempotencyKey) {
    const { content } = this;
    const isNoted = content.sentAt !== undefined && content.options.idempotencyKey === idempotencyKey;
    if (!isNoted) Object.assign(content, { sentAt: Date.now(), options: { ...content.options, idempotencyKey } });
    if (!isNoted || !this.#noted) this.#noted = this.#all.save(this);
    return this.#noted;
  }

  /** Notes that no attempt so far can have been applied. */
  noteUnsent() {
    if (this.content.sentAt !== undefined) this.update({ sentAt: undefined });
  }

  /** @param {string} placeholder */
  refersTo(placeholder) {
    const { id, body, options } = this.content;
    return [id, body, options.prefix].some((text) => text?.includes(placeholder));
  }

  /**
   * Returns its content with real ids, because the next tab will not know the creations that have ended.
   * @param {import("./temporary.js").TemporaryIds} ids
   * @returns {Content}
   */
  resolved(ids) {
    const { id, body, options } = this.content;
    const prefix = options.prefix ? { prefix: ids.resolve(options.prefix) } : {};
    return { ...this.content, id: id && ids.resolve(id), body: ids.resolve(body), options: { ...options, ...prefix } };
  }
}
