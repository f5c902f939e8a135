// Random tests and worlds of the module "berth/test". `berth test` runs them behind `__host`, and asks back for each invariant.
// Their interface is documented in template/kinds/berth.d.ts.

/** The worlds of the running test. */
let worlds = [];
/** Its random tests that have not run, each with an error that has the stack of its beginning. */
const idle = new Map();
/** The notes of its random tests that have passed. */
let notes = [];
/** A method that tests cannot call. */
const finish = Symbol("finish");

export function explore(kinds) {
  if (Array.isArray(kinds)) return new Explore(kinds.map(nameOf), (holds) => holds);
  const each = (holds) => (entities) => entities.all(kinds).every(([, state]) => verdict(holds(state)));
  return new Explore([nameOf(kinds)], each, kinds);
}

/** The id of a test's entity, with one segment for each name of the kind. */
export const testId = (kind) => kind.name.replace(/[^.]+/g, "test").replaceAll(".", "/");

/** The id of the one entity of a random test. A child gets a parent that a command is given for, the usual one if it can. */
function singleId(kind, given) {
  const prefix = `${kind.name.split(".").slice(0, -1).join(".")}/`;
  const ids = given.filter((key) => key.startsWith(prefix)).map((key) => `${key.slice(prefix.length)}/test`);
  return ids.length === 0 || ids.includes(testId(kind)) ? testId(kind) : ids[0];
}

/** The body of a call's result as text, which keeps the order of its keys. */
export const bodyOf = (result) => JSON.stringify(result?.response?.body ?? result?.unknown?.lastBody);

export function world() {
  return new World([], []);
}

export function forgetWorlds() {
  worlds = [];
  notes = [];
  idle.clear();
}

/**
 * Fails if the last step of one of the test's worlds has a rejection that the test did not check, or a random test has not run.
 * Returns the notes of the random tests.
 */
export function finishWorlds() {
  for (const each of worlds) each[finish]();
  for (const error of idle.values()) throw error;
  return notes;
}

class Explore {
  #settings;
  #invariants = [];
  /** Turns the user's function into one of all entities. */
  #widen;
  /** The kind, if the test is about one entity. */
  #single;

  constructor(kinds, widen, single) {
    this.#settings = [{ kinds }];
    this.#widen = widen;
    this.#single = single;
    idle.set(this, new Error("this random test has not run; end it with .run()"));
  }

  invariant(name, holds) {
    return this.#set({ invariant: [name, this.#add(holds)] });
  }

  invariantAtRest(name, holds) {
    return this.#set({ invariantAtRest: [name, this.#add(holds)] });
  }

  ids(kind, ids) {
    return this.#set({ ids: [nameOf(kind), ids] });
  }

  given(entity, command, body = {}) {
    return this.#set({ given: [entity, command, JSON.stringify(body)] });
  }

  example(command, body) {
    return this.#set({ example: [command, JSON.stringify(body)] });
  }

  exempt(command) {
    return this.#set({ exempt: command });
  }

  without(command) {
    return this.#set({ without: command });
  }

  withoutDeletions() {
    return this.#set("withoutDeletions");
  }

  user(name, claims = {}) {
    return this.#set({ user: [name, claims] });
  }

  response(command, status, body = null) {
    return this.#set({ response: [command, status, JSON.stringify(body)] });
  }

  sequences(count) {
    return this.#set({ sequences: count });
  }

  steps(count) {
    return this.#set({ steps: count });
  }

  seed(seed) {
    return this.#set({ seed });
  }

  run() {
    idle.delete(this);
    const note = converse(ask({ open: this.#allSettings() }), "run", this.#invariants);
    if (note !== null) notes.push(note);
  }

  world() {
    idle.delete(this);
    return new World(this.#allSettings(), this.#invariants);
  }

  #allSettings() {
    if (this.#single === undefined) return this.#settings;
    const given = this.#settings.flatMap((setting) => (setting.given ? [String(setting.given[0])] : []));
    // It comes first, so that the test's own ids replace it.
    return [{ ids: [this.#single.name, [singleId(this.#single, given)]] }, ...this.#settings];
  }

  #add(holds) {
    if (typeof holds !== "function") throw new TypeError("an invariant takes a name and a function");
    return this.#invariants.push(this.#widen(holds)) - 1;
  }

  #set(setting) {
    this.#settings.push(setting);
    return this;
  }
}

class World {
  #number;
  #invariants;
  #caller = { principal: "" };
  #skipped = 0;
  /** Has the stack of the last step, for a rejection that is noticed later. */
  #origin;
  /** The rejection of the last step and the time after it, and the entities once a check has needed them. */
  #last;

  constructor(settings, invariants) {
    this.#number = ask({ open: settings });
    this.#invariants = invariants;
    this.#last = converse(this.#number, { step: null }, invariants);
    worlds.push(this);
  }

  asUser(name, claims = {}) {
    this.#caller = { name, claims };
    return this;
  }

  as(principal) {
    this.#caller = { principal };
    return this;
  }

  when(entity, command, body = {}) {
    return this.#run({ step: "command", entity, caller: this.#caller, command, body: JSON.stringify(body) });
  }

  whenDeleted(entity) {
    return this.#run({ step: "delete", entity, caller: this.#caller });
  }

  whenErased(entity) {
    return this.#run({ step: "erase", entity });
  }

  whenStarted(entity) {
    return this.#run({ step: "start", entity });
  }

  whenMessageArrives(from, to, command) {
    return this.#run({ step: "message-arrives", from, to, command, skipped: this.#skipped });
  }

  whenAllMessagesArrive() {
    return this.#run({ step: "all-messages-arrive" });
  }

  whenTimerRings(entity) {
    return this.#run({ step: "timer-rings", entity });
  }

  whenCallEnds(entity, command, result) {
    return this.#run({ step: "call-ends", entity, command, result, body: bodyOf(result), skipped: this.#skipped });
  }

  skipping(count) {
    this.#skipped = count;
    return this;
  }

  whenClockMoves(ms) {
    return this.#run({ step: "clock-moves", ms });
  }

  thenAccepted() {
    if (this.#last.rejection !== null) throw new Error(this.#unexpected(null));
    return this;
  }

  thenRejected(code) {
    if (this.#last.rejection !== code) throw new Error(this.#unexpected(code));
    this.#last.rejection = null;
    return this;
  }

  get entities() {
    this.thenAccepted().#last.entities ??= converse(this.#number, "entities", this.#invariants);
    return new Entities(this.#last.entities);
  }

  get now() {
    return this.#last.now;
  }

  [finish]() {
    if (this.#last.rejection !== null) throw Object.assign(this.#origin, { message: this.#unexpected(null) });
  }

  #run(step) {
    this[finish]();
    [this.#origin, this.#skipped] = [new Error(), 0];
    this.#last = converse(this.#number, { step }, this.#invariants);
    return this;
  }

  #unexpected(expected) {
    const show = (code) => (code === null ? "accepted" : `rejected with ${code}`);
    return `unexpected outcome\n  expected: ${show(expected)}\n    actual: ${show(this.#last.rejection)}`;
  }
}

class Entities {
  /** By kind, and then by id. */
  #states = new Map();
  #accepted;

  constructor({ states, accepted }) {
    for (const [kind, id, state] of states) {
      if (!this.#states.has(kind)) this.#states.set(kind, new Map());
      this.#states.get(kind).set(id, JSON.parse(state));
    }
    this.#accepted = accepted;
  }

  all(kind) {
    return [...(this.#states.get(nameOf(kind)) ?? [])];
  }

  get(kind, id) {
    return this.#states.get(nameOf(kind))?.get(id);
  }

  accepted(kind, command) {
    const name = nameOf(kind);
    const matching = this.#accepted.filter(([of, , sent]) => of === name && sent === command);
    return matching.map(([, id, , body]) => [id, JSON.parse(body)]);
  }
}

/** Gives an exploration an order, and answers its questions about invariants until it has a result. */
function converse(number, order, invariants) {
  let reply = ask({ order: [number, order] });
  while (reply.question) {
    const [invariant, entities] = reply.question;
    let answer;
    try {
      answer = { Ok: verdict(invariants[invariant](new Entities(entities))) };
    } catch (error) {
      answer = { Err: String(error) };
    }
    reply = ask({ order: [number, { answer }] });
  }
  if ("Err" in reply.result) throw new Error(reply.result.Err);
  return reply.result.Ok;
}

/** A forgotten `return` would otherwise look like a broken invariant, and a promise like one that holds. */
function verdict(result) {
  if (typeof result === "boolean") return result;
  throw new TypeError(`an invariant must return true or false, not ${JSON.stringify(result) ?? String(result)}`);
}

function nameOf(kind) {
  if (typeof kind?.name !== "string" || !kind.decide) throw new TypeError("a kind is the result of kind({…})");
  return kind.name;
}

function ask(request) {
  return JSON.parse(Reflect.get(globalThis, "__host")(JSON.stringify({ explore: request })));
}
