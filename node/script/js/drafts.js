// The module "berth/drafts": gives each function of a kind its own copy of the state, at the cost of what the function touches.
//
// A small state is a string, which is parsed and written whole. A large one stays text in Rust (src/texts.rs). Its copy is a
// *draft*: a proxy that fetches single members from the text, and notes those that are set or deleted. Anything else *opens* the
// draft: it moves its members into the proxy's target and drops its traps, so it is then an ordinary array or object. The new state
// is written as a patch (node/entity/src/script/patch.rs), in which all that is untouched is a reference to the text.

import { DEPTH_MAX, checksKeys, native, parse, stringify, wellFormed, write, writePlain } from "berth/shared";

/**
 * @typedef {object} Text
 * @property {number} bytes
 * @property {boolean} isArray
 * @property {(start: number, end: number, key: string | number) => [number, number, number, boolean, unknown] | undefined} find
 * @property {(start: number, end: number) => [number, string]} last The number of members, and the JSON of the last name.
 * @property {(start: number, end: number) => any[]} open
 * @property {(patch: string) => Text | string} patched
 * @property {ArrayBuffer} [weight]
 *
 * @typedef {string | Large} State
 * @typedef {{ from: number, start: number, end: number, value: any }} Entry A member. A new one has no place, so `from` is -1.
 */

const { getPrototypeOf, keys, prototype: plainObject, setPrototypeOf } = Object;
const { isArray } = Array;

/** As in node/entity/src/script/outline.rs. */
export const LARGE_BYTES = 4096;
/** After this many searches in its text, a draft opens, because the script probably visits all members. */
const SEARCHES_MAX = { large: 128, small: 8 };
/** The value of a deleted member. */
const GONE = Symbol("gone");
/** Thrown for a value that JSON cannot hold. */
const UNFIT = Symbol("unfit");

/** @type {WeakMap<object, Draft>} By proxy. */
const drafts = new WeakMap();

/** A state that may be large. It is made when a function first needs it, which after a command's last event none may. */
class Large {
  /** @type {() => Text | string} */
  #make;
  /** @type {Text | string | undefined} */
  #made;

  /** @param {() => Text | string} make */
  constructor(make) {
    this.#make = make;
  }

  get text() {
    if (this.#made !== undefined) return this.#made;
    const made = this.#make();
    // The engine does not see the memory of a text. This makes one count that a module keeps.
    if (typeof made !== "string") made.weight = new ArrayBuffer(made.bytes);
    this.#make = () => made;
    return (this.#made = made);
  }
}

/** @type {(json: string | Text) => State} */
export function stateOf(json) {
  if (typeof json !== "string") return new Large(() => json);
  return json.length < LARGE_BYTES ? json : new Large(() => native.state(json));
}

/** @type {(state: State) => any} */
export function copyOf(state) {
  const text = typeof state === "string" ? state : state.text;
  return typeof text === "string" ? parse(text) : draftOf(text, 0, text.bytes, text.isArray);
}

/**
 * Writes `value`, which was made from a copy of `state`. Returns its line of the output, and the new state.
 * @type {(state: State, value: unknown, what: string, culprit: Function) => [string, State]}
 */
export function writeState(state, value, what, culprit) {
  const text = typeof state === "string" ? state : state.text;
  if (typeof text !== "string") {
    try {
      const patch = wellFormed(patchOf(text, value, 0));
      return [patch, new Large(() => text.patched(patch))];
    } catch (thrown) {
      // `write` says what is wrong, and where.
      if (thrown !== UNFIT) throw thrown;
    }
  }
  const json = write(value, what, culprit, true);
  return [json, stateOf(json)];
}

/** @type {(value: any) => any} A second draft of the same text, or undefined if the value is no draft or may have changed. */
export function cloneOfUntouched(value) {
  const draft = drafts.get(value);
  if (draft === undefined || draft.isOpen || draft.entries !== null) return undefined;
  return draftOf(draft.text, draft.start, draft.end, isArray(draft.target));
}

/** @type {(text: Text, start: number, end: number, isList: boolean) => any} */
function draftOf(text, start, end, isList) {
  const target = isList ? [] : {};
  const draft = new Draft(text, start, end, target);
  const proxy = new Proxy(target, /** @type {object} */ (draft));
  drafts.set(proxy, draft);
  return proxy;
}

/** @type {(key: string) => boolean} True for the keys that JavaScript orders by their numbers, before all others. */
const isIndex = (key) => key === `${+key >>> 0}` && key !== "4294967295";

/** @type {(start: number, end: number) => string} */
const reference = (start, end) => `\x01${start}-${end}\x01`;

/** The handler of a proxy. */
class Draft {
  /**
   * @param {Text} text
   * @param {number} start
   * @param {number} end
   * @param {any} target Empty until the draft opens.
   */
  constructor(text, start, end, target) {
    this.text = text;
    this.start = start;
    this.end = end;
    this.target = target;
    /** @type {Map<string, Entry> | null} The members that the script may have changed. */
    this.entries = null;
    this.searches = 0;
    /** The length of an array, or -1 until it is needed. */
    this.count = -1;
    this.isOpen = false;
    /** True if a `for…in` may have begun. */
    this.mayBeLooped = false;
  }
}

/**
 * QuickJS's `for…in` skips the members that are removed meanwhile, except those of a proxy. So a function that removes one from a
 * draft in such a loop runs again with plain copies. The loop begins by asking for the prototype, which little else does.
 * @type {ProxyHandler<any> & ThisType<Draft>}
 */
const OPEN = setPrototypeOf(
  {
    getPrototypeOf(/** @type {any} */ target) {
      const draft = /** @type {Draft} */ (/** @type {unknown} */ (this));
      draft.mayBeLooped = native.isUniform;
      if (draft.isOpen && draft.mayBeLooped) setPrototypeOf(draft, LOOPED);
      return getPrototypeOf(target);
    },
  },
  null,
);
/** @type {ProxyHandler<any>} The traps of an open draft that may be in such a loop. */
const LOOPED = Object.assign(Object.create(null), {
  deleteProperty(/** @type {any} */ target, /** @type {string | symbol} */ key) {
    if (Object.hasOwn(target, key)) native.needsCopies();
    return Reflect.deleteProperty(target, key);
  },
  set(
    /** @type {any} */ target,
    /** @type {string | symbol} */ key,
    /** @type {any} */ value,
    /** @type {any} */ receiver,
  ) {
    if (key === "length" && isArray(target) && value < target.length) native.needsCopies();
    return Reflect.set(target, key, value, receiver);
  },
});

/** @type {ProxyHandler<any> & ThisType<Draft>} */
const TRAPS = {
  ...OPEN,
  get(target, key) {
    if (key === "length" && isArray(target)) return countOf(this);
    const entry = entryOf(this, key);
    return entry === undefined ? target[key] : entry.value;
  },
  has(target, key) {
    return entryOf(this, key) !== undefined || key in target;
  },
  getOwnPropertyDescriptor(target, key) {
    if (key === "length" && isArray(target)) open(this);
    const entry = entryOf(this, key);
    if (entry === undefined) return Reflect.getOwnPropertyDescriptor(target, key);
    return { value: entry.value, writable: true, enumerable: true, configurable: true };
  },
  set(target, key, value, receiver) {
    if (typeof key === "string" && drafts.get(receiver) === this) {
      if (key === "length" && isArray(target) && value === countOf(this)) return true;
      const entry = entryOf(this, key) ?? appended(this, key);
      if (entry !== undefined) return note(this, key, entry, value);
    }
    return Reflect.set(open(this), key, value, receiver);
  },
  deleteProperty(target, key) {
    // A name that `wellFormed` has changed may occur twice in the text.
    if (isArray(target) || typeof key !== "string" || key.includes("\ufffd"))
      return Reflect.deleteProperty(open(this), key);
    const entry = entryOf(this, key);
    return entry === undefined ? Reflect.deleteProperty(target, key) : note(this, key, entry, GONE);
  },
  ownKeys() {
    return Reflect.ownKeys(open(this));
  },
  defineProperty(_, key, descriptor) {
    return Reflect.defineProperty(open(this), key, descriptor);
  },
  preventExtensions() {
    return Reflect.preventExtensions(open(this));
  },
  setPrototypeOf(_, prototype) {
    return Reflect.setPrototypeOf(open(this), prototype);
  },
};
Object.assign(Draft.prototype, TRAPS);

/** @type {(draft: Draft) => number} */
function countOf(draft) {
  if (draft.count < 0) draft.count = draft.text.last(draft.start, draft.end)[0];
  return draft.count;
}

/** @type {(draft: Draft, key: string, entry: Entry, value: unknown) => true} */
function note(draft, key, entry, value) {
  entry.value = value;
  (draft.entries ??= new Map()).set(key, entry);
  return true;
}

/**
 * Undefined if the target has the answer: there is no such member, or the draft has opened.
 * @type {(draft: Draft, key: string | symbol) => Entry | undefined}
 */
function entryOf(draft, key) {
  if (typeof key !== "string") return undefined;
  const known = draft.entries?.get(key);
  if (known !== undefined) return known.value === GONE ? undefined : known;
  const { text, start, end } = draft;
  const isList = isArray(draft.target);
  if (isList && !isIndex(key)) return undefined;
  const searchesMax = end - start >= LARGE_BYTES ? SEARCHES_MAX.large : isList ? 0 : SEARCHES_MAX.small;
  if (draft.searches++ >= searchesMax) return void open(draft);
  const found = text.find(start, end, isList ? +key : stringify(key));
  if (found === undefined) return undefined;
  const value = found[4] === undefined ? draftOf(text, found[1], found[2], found[3]) : found[4];
  const entry = { from: found[0], start: found[1], end: found[2], value };
  if (typeof value === "object") note(draft, key, entry, value);
  return entry;
}

/**
 * The entry for a new member, if that comes last.
 * @type {(draft: Draft, key: string) => Entry | undefined}
 */
function appended(draft, key) {
  if (draft.isOpen || draft.entries?.has(key) || !key.isWellFormed()) return undefined;
  if (isArray(draft.target)) {
    if (key !== `${countOf(draft)}`) return undefined;
    draft.count++;
  } else if (isIndex(key)) {
    let last = parse(draft.text.last(draft.start, draft.end)[1]);
    for (const [name, { from }] of draft.entries ?? []) if (from < 0) last = name;
    if (!isIndex(last) || +last > +key) return undefined;
  }
  return { from: -1, start: -1, end: -1, value: undefined };
}

/** @type {(draft: Draft) => any} Returns the target. */
function open(draft) {
  const { text, target } = draft;
  if (draft.isOpen) return target;
  const parts = text.open(draft.start, draft.end);
  const members = parts[0];
  for (let at = 1; at < parts.length; at += 4) {
    // This is false only for the first of two members with one name.
    if (members[parts[at]] === parts[at + 1])
      members[parts[at]] = draftOf(text, parts[at + 1], parts[at + 2], parts[at + 3]);
  }
  if (isArray(target)) for (let at = 0; at < members.length; at++) target[at] = members[at];
  else Object.assign(target, members);
  for (const [key, { value }] of draft.entries ?? []) {
    if (value === GONE) delete target[key];
    else target[key] = value;
  }
  draft.isOpen = true;
  draft.entries = null;
  setPrototypeOf(draft, draft.mayBeLooped ? LOOPED : OPEN);
  return target;
}

/** @type {(text: Text, value: any, depth: number) => string} */
function patchOf(text, value, depth) {
  const draft = drafts.get(value);
  if (draft?.text === text && draft.entries === null && !draft.isOpen) return reference(draft.start, draft.end);
  if (depth > DEPTH_MAX) throw UNFIT;
  if (draft?.text === text && !draft.isOpen) return patchOfEntries(draft, depth);
  if (draft !== undefined) value = open(draft);
  const plain = typeof value === "string" ? stringify(value) : writePlain(value, depth);
  if (plain !== undefined) return plain;
  if (!isContainer(value)) throw UNFIT;
  const parts = [];
  if (isArray(value)) {
    if (checksKeys() && native.countKeys(value) !== value.length) throw UNFIT;
    for (let at = 0; at < value.length; at++) parts.push(patchOf(text, value[at], depth + 1));
    return `[${parts.join()}]`;
  }
  for (const name of keys(value)) {
    const member = value[name];
    if (!name.isWellFormed() && checksKeys()) throw UNFIT;
    if (member !== undefined) parts.push(`${stringify(name)}:${patchOf(text, member, depth + 1)}`);
  }
  return `{${parts.join()}}`;
}

/** @type {(draft: Draft, depth: number) => string} */
function patchOfEntries({ text, start, end, target, entries }, depth) {
  const isList = isArray(target);
  const isWritten = (/** @type {unknown} */ value) => isList || (value !== GONE && value !== undefined);
  const [parts, added, changed] = /** @type {[string[], string[], Entry[]]} */ ([[], [], []]);
  for (const [key, entry] of entries ?? []) {
    if (entry.from >= 0) changed.push(entry);
    else if (isWritten(entry.value))
      added.push((isList ? "" : `${stringify(key)}:`) + patchOf(text, entry.value, depth + 1));
  }
  let next = start + 1;
  for (const { from, start: valueStart, end: valueEnd, value } of changed.sort((a, b) => a.from - b.from)) {
    if (from > next) parts.push(reference(next, from - 1));
    if (isWritten(value)) parts.push((isList ? "" : reference(from, valueStart)) + patchOf(text, value, depth + 1));
    next = valueEnd + 1;
  }
  if (next < end - 1) parts.push(reference(next, end - 1));
  const members = parts.concat(added).join();
  return isList ? `[${members}]` : `{${members}}`;
}

/** @type {(value: any) => boolean} */
function isContainer(value) {
  if (typeof value !== "object") return false;
  const prototype = getPrototypeOf(value);
  return prototype === plainObject || prototype === null || isArray(value);
}
