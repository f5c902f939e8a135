// The module "berth/drafts": gives each function of a kind its own copy of the state, at the cost of what the function touches.
//
// A small state is a string, which is parsed and written whole. A large one stays text in Rust (src/texts.rs). Its copy is a
// *draft*: a proxy that fetches single members from the text, and notes those that are set or deleted. Anything else *opens* the
// draft: it moves its members into the proxy's target and drops its traps, so it is then an ordinary array or object. The new state
// is written as a patch (node/entity/src/script/patch.rs), in which all that is untouched is a reference to the text.

import {
  DEPTH_MAX,
  checksKeys,
  lookupIn,
  native,
  parse,
  stringify,
  watcher,
  wellFormed,
  write,
  writePlain,
} from "berth/shared";

/**
 * @typedef {[from: number, start: number, end: number, isList: boolean, value: unknown]} Found The value is missing if it gets a draft.
 *
 * @typedef {object} Text
 * @property {number} bytes
 * @property {boolean} isArray
 * @property {(start: number, end: number, key: string | number) => Found | undefined} find
 * @property {(start: number, end: number) => [number, string]} last The number of members, and the JSON of the last name.
 * @property {(start: number, end: number) => any[]} open
 * @property {(start: number, end: number) => any} parse Undefined unless that costs less than drafts of the members.
 * @property {(start: number, end: number, json: string) => string} compare The patch that makes `json` of this part.
 * @property {(patch: string) => Text | string} patched
 * @property {Text} [origin] The text from which a series of patches has made this one.
 * @property {(oldStart: number, oldEnd: number, start: number, end: number) => [string, Found][][]} changes The members that only a
 *   part of `origin` has, and those that only a part of this text has.
 * @property {ArrayBuffer} [weight]
 * @property {Map<string, [start: number, end: number]>} [parsed] By path, the large parts that were parsed whole.
 * @property {Inherited} [inherited]
 *
 * By path, the arrays to which the last event has only appended. Each has the batch with which it begins, if it had one.
 * @typedef {Map<string, Batch | null>} Inherited
 *
 * The drafts of all items of an array, whose places count from its start until one of them is touched. If an event only appends to
 * a copy of the array, the next event gets the same drafts, so that a command with many events does not make them again each time.
 * @typedef {{ text: Text, start: number, path: string, items: object[], bytes: number, isTouched: boolean }} Batch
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
/** An array opens earlier if a script walks along its items: after one for each 4 KiB, but at least this many. */
const STEPS_MIN = 16;
/** The value of a deleted member. */
const GONE = Symbol("gone");
/** Thrown for a value that JSON cannot hold. */
const UNFIT = Symbol("unfit");

/** @type {WeakMap<object, Draft>} By proxy. */
const drafts = new WeakMap();
const draftBehind = lookupIn(/** @type {any} */ (drafts));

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
export const stateOf = (json) => (typeof json === "string" && json.length < LARGE_BYTES ? json : largeOf(json));

/** @type {(json: string | Text) => Large} */
const largeOf = (json) => new Large(() => (typeof json === "string" ? native.state(json) : json));

/** @type {(state: State) => any} */
export function copyOf(state) {
  if (typeof state === "string") return parse(state);
  const { text } = state;
  return typeof text === "string" ? parse(text) : draftOf(text, 0, text.bytes, text.isArray, "");
}

/** @type {(state: State, copy: unknown) => boolean} True if a function has changed its copy of `state`. */
export function isChanged(state, copy) {
  if (typeof state === "string" && writePlain(copy, 0, null) === state) return false;
  return !isEqual(copy, copyOf(state));
}

/** @type {(value: any, original: any) => boolean} Of a draft, it visits only the members that may have changed. */
function isEqual(value, original) {
  if (typeof value !== "object" || typeof original !== "object" || value === null || original === null) {
    return value === original;
  }

  const draft = drafts.get(value);
  const other = drafts.get(original);
  if (draft !== undefined && other !== undefined && !draft.isOpen) {
    touch(draft);
    touch(other);
    if (draft.text === other.text && draft.start === other.start) {
      return [...(draft.entries ?? [])].every(([key, entry]) => isEqual(entry.value, original[key]));
    }
  }

  const names = keys(value).filter((name) => value[name] !== undefined);
  if (isArray(value) !== isArray(original) || names.length !== keys(original).length) return false;
  return names.every((name) => isEqual(value[name], original[name]));
}

/**
 * Writes `value`, which an event of this type has made from a copy of `state`. Returns its line of the output, the new state, and `value`.
 * @type {(state: State, value: unknown, type: string, culprit: Function) => [string, State, unknown]}
 */
export function writeState(state, value, type, culprit) {
  const patched = typeof state === "string" ? undefined : writePatch(state.text, value);
  if (patched !== undefined) return patched;
  const json = writePlain(value, 0, watcher) ?? write(value, `the state after ${type}`, culprit, true);
  return [json, stateOf(json), value];
}

/** @type {(text: Text | string, value: unknown) => [string, State, unknown] | undefined} Undefined if it must be written whole. */
function writePatch(text, value) {
  if (typeof text === "string") return undefined;
  try {
    const patching = { text, batches: new Map() };
    const patch = wellFormed(patchOf(patching, value, 0, ""));
    text.inherited = undefined;
    return [patch, new Large(() => following(text, patch, patching.batches)), value];
  } catch (thrown) {
    // `write` says what is wrong, and where.
    if (thrown !== UNFIT) throw thrown;
    return undefined;
  }
}

/** @type {(before: Text, patch: string, inherited: Inherited) => Text | string} */
function following(before, patch, inherited) {
  const text = before.patched(patch);
  return typeof text === "string" ? text : Object.assign(text, { inherited, origin: before.origin ?? before });
}

/**
 * Compares two unchanged drafts, of which one is from the state before a command's events, and the other from that after them. Returns
 * the members that only `value` has, each with the member of the same key that only `other` has, if there is one. Undefined unless
 * both are large, and of one type.
 * @type {(value: any, other: any) => [key: string, value: any, other: any][] | undefined}
 */
export function differences(value, other) {
  const [one, two] = [drafts.get(value), drafts.get(other)];
  if (one === undefined || two === undefined || isArray(value) !== isArray(other)) return undefined;
  if (one.end - one.start < LARGE_BYTES || two.end - two.start < LARGE_BYTES) return undefined;
  touch(one);
  touch(two);
  const [old, now] = one.text.origin === two.text ? [two, one] : [one, two];
  if (now.text.origin !== old.text) return undefined;
  const [removed, added] = now.text.changes(old.start, old.end, now.start, now.end);
  const others = new Map(one === now ? removed : added);
  return (one === now ? added : removed).map(([key, found]) => {
    const counterpart = others.get(key);
    return [key, memberOf(one, key, found), counterpart && memberOf(two, key, counterpart)];
  });
}

/** @type {(draft: Draft, key: string, found: Found) => any} */
const memberOf = ({ text, path, target }, key, found) =>
  found[4] === undefined ? draftOf(text, found[1], found[2], found[3], pathOf(path, isArray(target), key)) : found[4];

/** @type {(value: any) => any} A second draft of the same text, or undefined if the value is no draft or may have changed. */
export function cloneOfUntouched(value) {
  const draft = drafts.get(value);
  if (draft === undefined || draft.isOpen || draft.entries !== null) return undefined;
  touch(draft);
  return draftOf(draft.text, draft.start, draft.end, isArray(draft.target), draft.path);
}

/** @type {(text: Text, start: number, end: number, isList: boolean, path: string) => any} */
function draftOf(text, start, end, isList, path) {
  const target = isList ? [] : {};
  const draft = new Draft(text, start, end, target, path);
  const proxy = new Proxy(target, /** @type {object} */ (draft));
  drafts.set(proxy, draft);
  return proxy;
}

/** @type {(path: string, isList: boolean, key: string | number) => string} All items of an array have the same path. */
const pathOf = (path, isList, key) => path + (isList ? "*" : stringify(key));

/** @type {(draft: Draft) => void} Gives a draft of a batch its place in the text. */
function touch(draft) {
  const { batch } = draft;
  if (batch === null) return;
  batch.isTouched = true;
  Object.assign(draft, { batch: null, text: batch.text, path: pathOf(batch.path, true, 0) });
  draft.start += batch.start;
  draft.end += batch.start;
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
   * @param {string} path Its place in the state.
   */
  constructor(text, start, end, target, path) {
    this.path = path;
    /** @type {Batch | null} While this is set, `text`, `start`, `end` and `path` are those of no state; see `touch`. */
    this.batch = null;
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
  touch(draft);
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
  touch(draft);
  const { text, start, end, path } = draft;
  const isList = isArray(draft.target);
  if (isList && !isIndex(key)) return undefined;
  if (isList && text.inherited?.has(path)) return void open(draft);
  const searchesMax = end - start >= LARGE_BYTES ? SEARCHES_MAX.large : isList ? 0 : SEARCHES_MAX.small;
  if (draft.searches++ >= searchesMax || (isList && isWalked(draft, +key))) return void open(draft);
  const found = text.find(start, end, isList ? +key : stringify(key));
  if (found === undefined) return undefined;
  const value = memberOf(draft, key, found);
  const entry = { from: found[0], start: found[1], end: found[2], value };
  if (typeof value === "object") note(draft, key, entry, value);
  return entry;
}

/** @type {(draft: Draft, index: number) => boolean} */
const isWalked = ({ searches, start, end, entries }, index) =>
  searches > STEPS_MIN &&
  searches * LARGE_BYTES > end - start &&
  entries !== null &&
  (entries.has(`${index - 1}`) || entries.has(`${index + 1}`));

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
  const { target } = draft;
  if (draft.isOpen) return target;
  touch(draft);
  // The events that go on appending share the drafts of the items, but each would have to parse them again.
  const isAppended = draft.text.inherited?.has(draft.path);
  if (!(isAppended ? inherit(draft) : parseWhole(draft))) fill(draft);
  for (const [key, { value }] of draft.entries ?? []) {
    if (value === GONE) delete target[key];
    else target[key] = value;
  }
  draft.isOpen = true;
  draft.entries = null;
  setPrototypeOf(draft, draft.mayBeLooped ? LOOPED : OPEN);
  return target;
}

/** @type {(draft: Draft) => boolean} Like `fill`, with plain values for all members, if they are simple. */
function parseWhole({ text, start, end, path, target }) {
  const members = end - start < LARGE_BYTES ? undefined : text.parse(start, end);
  if (members === undefined) return false;
  (text.parsed ??= new Map()).set(path, [start, end]);
  assign(target, members);
  return true;
}

/** @type {(target: any, members: any) => void} */
function assign(target, members) {
  if (isArray(target)) for (let at = 0; at < members.length; at++) target[at] = members[at];
  else Object.assign(target, members);
}

/** @type {(draft: Draft) => void} Puts the members of a draft's text into its target. */
function fill({ text, start, end, path, target, entries }) {
  const [parts, isList] = [text.open(start, end), isArray(target)];
  const members = parts[0];
  /** @type {Batch | null} */
  const batch =
    isList && parts.length === 1 + 4 * members.length
      ? { text, start, path, items: members, bytes: end - 1 - start, isTouched: false }
      : null;
  const itemPath = pathOf(path, true, 0);
  for (let at = 1; at < parts.length; at += 4) {
    const key = parts[at];
    // This is true only for the first of two members with one name.
    if (members[key] !== parts[at + 1]) continue;
    const fetched = batch === null ? undefined : entries?.get(`${key}`)?.value;
    const known = drafts.get(fetched);
    const isBlank = known?.text === text && known.start === parts[at + 1] && isUnused(known);
    members[key] = isBlank
      ? fetched
      : draftOf(text, parts[at + 1], parts[at + 2], parts[at + 3], isList ? itemPath : pathOf(path, false, key));
    if (batch !== null) join(batch, members[key]);
  }
  assign(target, members);
}

/** @type {(draft: Draft) => boolean} */
const isUnused = (draft) => draft.batch === null && draft.entries === null && !draft.isOpen;

/** @type {(batch: Batch, item: object) => void} */
function join(batch, item) {
  const draft = /** @type {Draft} */ (drafts.get(item));
  draft.batch = batch;
  draft.text = /** @type {any} */ (null);
  draft.start -= batch.start;
  draft.end -= batch.start;
}

/** @type {(draft: Draft) => boolean} Like `fill`, if the array begins with the items of a batch. */
function inherit(draft) {
  const { text, start, end, path, target } = draft;
  const batch = text.inherited?.get(path);
  text.inherited?.delete(path);
  if (!batch || batch.isTouched || batch.text === text || !isArray(target)) return false;
  Object.assign(batch, { text, start, path, bytes: end - 1 - start });
  const { items } = batch;
  for (let at = items.length, count = text.last(start, end)[0]; at < count; at++) {
    const found = /** @type {any[]} */ (text.find(start, end, at));
    const isDraft = found[4] === undefined;
    items.push(isDraft ? draftOf(text, found[1], found[2], found[3], "") : found[4]);
    if (isDraft) join(batch, items[at]);
    else batch.isTouched = true;
  }
  assign(target, items);
  return true;
}

/** @type {(text: Text, list: any[]) => Batch | undefined} The batch with whose untouched items an array begins. */
function batchAtStart(text, list) {
  const batch = drafts.get(list[0])?.batch;
  if (batch?.text !== text || batch.isTouched) return undefined;
  const { items } = batch;
  for (let at = 0; at < items.length; at++) if (list[at] !== items[at]) return undefined;
  return batch;
}

/**
 * @typedef {{ text: Text, batches: Inherited }} Patching The old text, and the batches that the new one inherits.
 * @type {(patching: Patching, value: any, depth: number, path: string) => string}
 */
function patchOf(patching, value, depth, path) {
  const { text } = patching;
  const draft = drafts.get(value);
  if (draft?.batch?.text === text) return reference(draft.batch.start + draft.start, draft.batch.start + draft.end);
  if (draft?.text === text && draft.entries === null && !draft.isOpen) return reference(draft.start, draft.end);
  if (depth > DEPTH_MAX) throw UNFIT;
  if (draft?.text === text && !draft.isOpen) return patchOfEntries(patching, draft, depth, path);
  if (draft !== undefined) value = open(draft);
  if (typeof value === "string" && !value.isWellFormed() && checksKeys()) throw UNFIT;
  if (typeof value === "string") return stringify(value);
  const plain = leadsToParsed(text, value, path) ? undefined : writePlain(value, depth, watcher);
  if (plain !== undefined) return plain;
  if (!isContainer(value)) throw UNFIT;
  watcher?.(value);
  if (isArray(value) && checksKeys() && native.countKeys(value) !== value.length) throw UNFIT;
  const compared = patchOfParsed(patching, value, depth, path);
  if (compared !== undefined) return compared;
  const parts = [];
  if (isArray(value)) {
    const [batch, inner] = [batchAtStart(text, value), pathOf(path, true, 0)];
    if (batch !== undefined) parts.push(reference(batch.start + 1, batch.start + batch.bytes));
    // The path must name one array, which it may not if keys can be lost.
    if (batch !== undefined && checksKeys() && !path.includes("*")) patching.batches.set(path, batch);
    for (let at = batch?.items.length ?? 0; at < value.length; at++)
      parts.push(patchOf(patching, value[at], depth + 1, inner));
    return `[${parts.join()}]`;
  }
  for (const name of keys(value)) {
    const member = value[name];
    if (!name.isWellFormed() && checksKeys()) throw UNFIT;
    if (member === undefined) continue;
    parts.push(`${stringify(name)}:${patchOf(patching, member, depth + 1, pathOf(path, false, name))}`);
  }
  return `{${parts.join()}}`;
}

/** @type {(text: Text, value: unknown, path: string) => boolean} True at and above the place of a part that was parsed whole. */
function leadsToParsed({ parsed }, value, path) {
  if (parsed === undefined || typeof value !== "object" || value === null) return false;
  for (const inner of parsed.keys()) if (inner.startsWith(path)) return true;
  return false;
}

/**
 * Nothing has noted the changes of a part that was parsed whole. So the value in its place is written whole, and compared with it.
 * Undefined for any other value, and for one that has more drafts than a script can fetch before the part opens.
 * @type {(patching: Patching, value: any, depth: number, path: string) => string | undefined}
 */
function patchOfParsed({ text, batches }, value, depth, path) {
  const place = text.parsed?.get(path);
  if (place === undefined) return undefined;
  const names = isArray(value) ? undefined : keys(value);
  const members = names === undefined ? [] : { ...value };
  if (names === undefined) assign(members, value);

  const drafted = [];
  for (let at = 0, count = (names ?? value).length; at < count; at++) {
    const key = names === undefined ? at : names[at];
    if (draftBehind(members[key]) !== undefined && drafted.push(key) > SEARCHES_MAX.large) return undefined;
  }
  for (const key of drafted) members[key] = open(draftBehind(members[key]));

  const json = writePlain(members, depth, watcher);
  if (json === undefined || json.length < LARGE_BYTES) return json;
  const [start, end] = place;
  const patch = text.compare(start, end, json);
  if (patch.startsWith(`[${reference(start + 1, end - 1)},`)) batches.set(path, null);
  return patch;
}

/** @type {(patching: Patching, draft: Draft, depth: number, path: string) => string} */
function patchOfEntries(patching, { start, end, target, entries }, depth, path) {
  const isList = isArray(target);
  const isWritten = (/** @type {unknown} */ value) => isList || (value !== GONE && value !== undefined);
  const patchOfMember = (/** @type {string} */ key, /** @type {unknown} */ value) =>
    patchOf(patching, value, depth + 1, pathOf(path, isList, key));
  const [parts, added, changed] = /** @type {[string[], string[], [string, Entry][]]} */ ([[], [], []]);
  for (const [key, entry] of entries ?? []) {
    if (entry.from >= 0) changed.push([key, entry]);
    else if (isWritten(entry.value)) added.push((isList ? "" : `${stringify(key)}:`) + patchOfMember(key, entry.value));
  }
  let next = start + 1;
  changed.sort((a, b) => a[1].from - b[1].from);
  for (const [key, { from, start: valueStart, end: valueEnd, value }] of changed) {
    if (from > next) parts.push(reference(next, from - 1));
    if (isWritten(value)) parts.push((isList ? "" : reference(from, valueStart)) + patchOfMember(key, value));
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
