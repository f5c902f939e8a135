// The module "berth/strict": makes what the modules of a deployment hold unchangeable once they have loaded. All of its work is
// done then, or when a command attempts a change.
//
// Nothing outside a module can reach its variables and private fields. So `berth` adds calls of `hold`, `changing`, `holdFields` and
// `changingField` to the user's own code (deploy/local/src/typescript/guards), and release 0.7.0 has added calls of `variable`.
// Deployments store those calls, so the functions never change their parameters.

import { Mistake, Rejection, native, placeOf } from "berth/shared";

const REMEDY =
  "commands cannot change what a module holds, because other entities would see it. Change a copy, keep " +
  "the value in the state, or mark a deliberate cache with cache(…), whose values can be replaced but not changed";
/** The engine's messages about a frozen object. */
const FROZEN = /is read-only|is not extensible|could not delete property|is not configurable/;

const { defineProperty, freeze, getOwnPropertyDescriptor, getPrototypeOf, hasOwn, isExtensible } = Object;
const { ownKeys } = Reflect;
const { Iterator } = /** @type {any} */ (globalThis);
const TypedArray = getPrototypeOf(Uint8Array);
/** False for a strict deployment of release 0.7.0, whose commands must not begin to fail. */
const { isGuarded } = native;

/** @type {(prototype: object) => string[]} */
const settersOf = (prototype) => Object.getOwnPropertyNames(prototype).filter((name) => name.startsWith("set"));

/** @type {[Function, string, string[]][]} The types whose content freezing does not protect, and the methods that change it. */
const MUTATORS = [
  [Map, "a Map", ["set", "delete", "clear", "getOrInsert", "getOrInsertComputed"]],
  [Set, "a Set", ["add", "delete", "clear"]],
  [WeakMap, "a WeakMap", ["set", "delete", "getOrInsert", "getOrInsertComputed"]],
  [WeakSet, "a WeakSet", ["add", "delete"]],
  [Date, "a Date", settersOf(Date.prototype)],
  [TypedArray, "a typed array", ["set", "fill", "sort", "reverse", "copyWithin"]],
  [Iterator ?? class {}, "an iterator", ["next", "return", "throw"]],
];
const ERRORS = isGuarded ? [Error, RangeError, SyntaxError, TypeError] : [];
const DATA = new Set(
  [Object, Array, Map, Set, WeakMap, WeakSet, Date, RegExp, Rejection, ...ERRORS].map((type) => type.prototype),
);
/** @type {Map<unknown, string[]>} Further types with changing methods, by their tags, because most are loaded on demand. */
const TAGGED = new Map([
  ["DataView", settersOf(DataView.prototype)],
  ["URL", []],
  ["URLSearchParams", ["append", "delete", "set", "sort"]],
]);

/** @type {(() => unknown)[]} */
let readers = [];
const caches = new WeakSet();
/** @type {object[]} The caches that the modules mark while they load. */
let earlyCaches = [];
/** The objects that commands have put into caches. */
const cached = new WeakSet();
/** @type {WeakMap<object, (object: object) => unknown[]>} The reader of a class's private fields, by the class and its prototype. */
const fieldReaders = new WeakMap();
/** The objects whose private fields must not change. */
const withFixedFields = new WeakSet();
// Once the prototypes are sealed, each use of a method calls an accessor first.
const hasFixedFields = withFixedFields.has.bind(withFixedFields);
let isLoaded = false;

/** @type {(more: (() => unknown)[]) => void} Takes a reader for each variable of a scope that lasts. */
export function hold(more) {
  if (!isLoaded) for (const read of more) readers.push(read);
}

/** @type {<Value>(name: string, object?: Value) => Value | undefined} Precedes an assignment to a lasting variable. */
export function changing(name, object) {
  if (isLoaded) throw new Mistake(`the variable ${name} is assigned to; ${REMEDY}`);
  return object;
}

/** @type {(type: Function, read: (object: object) => unknown[]) => void} Takes the reader of a class's private fields. */
export function holdFields(type, read) {
  fieldReaders.set(type, read).set(type.prototype, read);
}

/** @type {(name: string, object: object) => object} Precedes an assignment to a private field. */
export function changingField(name, object) {
  if (isLoaded && hasFixedFields(object)) throw new Mistake(`the field ${name} is assigned to; ${REMEDY}`);
  return object;
}

/** @type {(name: string, read: () => unknown, write: (value: unknown) => void) => object} The target of an assignment. */
export const variable = (name, read, write) => ({
  get value() {
    return read();
  },
  set value(value) {
    changing(name);
    write(value);
  },
});

/** @type {(value: any) => any} Commands may change the cache itself, but not the values in it. */
export function markCache(value) {
  if (Object(value) !== value)
    throw new TypeError("cache takes an object, as in cache(new Map()) or cache({ table: null })");
  if (caches.has(value)) return value;
  caches.add(value);
  if (isLoaded) valuesOf(value).forEach(freezeCached);
  else earlyCaches.push(value);

  if (!hasMembers(value)) return freezeArrivals(value);
  const proxy = new Proxy(value, {
    set: (target, key, member) => Reflect.set(target, key, freezeCached(member)),
    defineProperty: (target, key, member) => (freezeCached(member.value), Reflect.defineProperty(target, key, member)),
  });
  caches.add(proxy);
  return proxy;
}

/** @type {(cache: object) => boolean} True for an array or a plain object. */
const hasMembers = (cache) => Array.isArray(cache) || [null, Object.prototype].includes(getPrototypeOf(cache));

/** @type {(cache: any) => unknown[]} */
function valuesOf(cache) {
  if (cache instanceof Map || cache instanceof Set) return [...cache.values()];
  return hasMembers(cache) ? ownKeys(cache).map((key) => getOwnPropertyDescriptor(cache, key)?.value) : [];
}

/** @type {(cache: any) => object} Makes a collection freeze each value that it takes. Keys stay as they are. */
function freezeArrivals(cache) {
  const wrap = (/** @type {string} */ name, /** @type {(...values: any[]) => unknown[]} */ frozen) => {
    const method = cache[name];
    const value = (/** @type {unknown[]} */ ...values) => method.apply(cache, frozen(...values));
    if (method !== undefined) Reflect.defineProperty(cache, name, { value });
  };
  if (cache instanceof Set) wrap("add", (value) => [freezeCached(value)]);
  if (cache instanceof Map || cache instanceof WeakMap) {
    for (const name of ["set", "getOrInsert"]) wrap(name, (key, value, ...rest) => [key, freezeCached(value), ...rest]);
    wrap("getOrInsertComputed", (key, compute) => [key, () => freezeCached(compute(key))]);
  }
  return cache;
}

/** @type {<Value>(value: Value) => Value} A module may still complete a value while it loads. */
function freezeCached(value) {
  if (!isLoaded || Object(value) !== value) return value;

  /** @type {Set<any>} */
  const met = new Set();
  const meet = (/** @type {any} */ part) => void (Object(part) === part && !cached.has(part) && met.add(part));
  meet(value);
  protectAll(met, meet);
  for (const object of met) cached.add(object);
  return value;
}

// A Map that a module has frozen itself could get no guards later.
if (native.isStrictProject && native.runsKinds) {
  Object.freeze = (/** @type {any} */ value) => {
    if (!isLoaded && Object(value) === value) guardMethods(value);
    return freeze(value);
  };
}

/** Must precede the sealing of the built-in objects. */
export function restoreFreeze() {
  Object.freeze = freeze;
}

/** @type {(kinds: Iterable<object>) => object[]} Freezes all that the modules hold. Returns the objects that it has met. */
export function freezeModules(kinds) {
  /** @type {Set<any>} */
  const met = new Set(kinds);
  const meet = (/** @type {unknown} */ value) => void (Object(value) === value && met.add(value));
  for (const read of readers) attempt(() => meet(read()));
  for (const cache of earlyCaches) attempt(() => valuesOf(cache).forEach(meet));
  protectAll(met, meet);

  [readers, earlyCaches] = [[], []];
  isLoaded = true;
  return [...met].filter((object) => typeof object === "object");
}

/** @type {(met: Set<any>, meet: (value: unknown) => void) => void} `meet` adds the objects that these hold to `met`. */
function protectAll(met, meet) {
  for (const object of met) {
    // Packages such as Effect set globals for a moment. "berth/sealing" removes those after each command.
    if (object !== globalThis && !caches.has(object)) attempt(() => protect(object, meet));
  }
}

/** @type {(thrown: unknown) => unknown} Adds the remedy to the engine's error about a frozen object. */
export function explained(thrown) {
  if (thrown instanceof TypeError && FROZEN.test(thrown.message) && !thrown.message.endsWith(REMEDY)) {
    Reflect.set(thrown, "message", `${thrown.message}; ${REMEDY}`);
  }
  return thrown;
}

/** @type {(work: () => void) => void} A variable may never have got its value, and a proxy may throw. A full heap must fail. */
function attempt(work) {
  try {
    work();
  } catch (error) {
    if (error === null || /** @type {any} */ (error)?.name === "InternalError") throw error;
  }
}

/** @type {(object: any, meet: (value: unknown) => void) => void} Protects one object, and passes on those that it holds. */
function protect(object, meet) {
  protectFields(object, meet);
  if (object instanceof TypedArray || object instanceof Iterator) return guardMethods(object);
  // Schemas and the other objects of packages fill caches of their own when they are first used.
  if ("~standard" in object) return;
  if (isGuarded && TAGGED.has(tagOf(object))) protectTagged(object, meet);
  if (!isOwn(object)) return;

  guardMethods(object);
  if (object instanceof Map) for (const entry of object) entry.forEach(meet);
  if (object instanceof Set) for (const item of object) meet(item);
  for (const key of ownKeys(object)) meet(getOwnPropertyDescriptor(object, key)?.value);
  const prototype = getPrototypeOf(object);
  if (prototype !== null && !DATA.has(prototype)) meet(prototype);

  if (object instanceof RegExp) protectPattern(object);
  // Frozen methods could not be overridden by an instance, as in `this.add = this.add.bind(this)`.
  else if (classOf(object)?.prototype === object) Object.seal(object);
  else freeze(object);
}

/** @type {(object: object, meet: (value: unknown) => void) => void} Private fields are the user's own, whatever their class extends. */
function protectFields(object, meet) {
  for (let type = object; type !== null && !DATA.has(type); type = getPrototypeOf(type)) {
    const read = fieldReaders.get(type);
    if (read === undefined) continue;
    withFixedFields.add(object);
    read(object).forEach(meet);
  }
}

/** @type {(object: any) => unknown} Plain data has no tag. */
const tagOf = (object) => (DATA.has(getPrototypeOf(object)) ? undefined : object[Symbol.toStringTag]);

/** @type {(object: any, meet: (value: unknown) => void) => void} */
function protectTagged(object, meet) {
  const tag = tagOf(object);
  hideMethods(object, `a ${tag}`, TAGGED.get(tag) ?? []);
  if (tag !== "URL") return;

  meet(object.searchParams);
  const { prototype } = globalThis.URL;
  for (const [name, { get, set }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
    const refuse = () => {
      throw new Mistake(`${name} of a URL of a module is assigned to; ${REMEDY}`);
    };
    if (set !== undefined) Reflect.defineProperty(object, name, { get, set: refuse });
  }
}

/** @type {(prototype: object) => any} */
const classOf = (prototype) => getOwnPropertyDescriptor(prototype, "constructor")?.value;

/** @type {(object: any) => boolean} True for plain data, and for the user's own functions, classes and their instances. */
function isOwn(object) {
  const prototype = getPrototypeOf(object);
  if (typeof object !== "function") {
    if (prototype === null || DATA.has(prototype)) return true;
    const type = classOf(object) ?? classOf(prototype);
    return typeof type === "function" ? isOwn(type) : isGuarded && isOwn(prototype) && hasOwnMethods(prototype);
  }
  // A class of a package may keep something in the statics of its subclasses.
  const extendsPackage = typeof prototype === "function" && Boolean(prototype.fileName) && !isOwn(prototype);
  return placeOf(object) !== null && !extendsPackage;
}

/** @type {(prototype: object) => boolean} Tells the user's `Object.create(defaults)` from that of a package. */
function hasOwnMethods(prototype) {
  const members = ownKeys(prototype).flatMap((key) => Object.values(getOwnPropertyDescriptor(prototype, key) ?? {}));
  return members.every((member) => typeof member !== "function" || isOwn(member));
}

/** @type {(object: any) => void} */
function guardMethods(object) {
  if (Array.isArray(object) || getPrototypeOf(object) === Object.prototype || !isExtensible(object)) return;
  const [, what = "", names = []] = MUTATORS.find(([type]) => object instanceof type) ?? [];
  hideMethods(object, what, names);

  // Nothing can list its values, so each is frozen when it is read.
  if (isGuarded && object instanceof WeakMap && !hasOwn(object, "get")) {
    const get = object.get.bind(object);
    defineProperty(object, "get", { value: (/** @type {object} */ key) => freezeCached(get(key)) });
  }
}

/** @type {(object: any, what: string, names: string[]) => void} Members of the object itself hide them, so that others stay quick. */
function hideMethods(object, what, names) {
  for (const name of names.filter((it) => it in object && !hasOwn(object, it))) {
    const method = object[name];
    const value = (/** @type {unknown[]} */ ...values) => {
      if (isLoaded) throw new Mistake(`${name} is called on ${what} of a module; ${REMEDY}`);
      return method.apply(object, values);
    };
    Reflect.defineProperty(object, name, { value });
  }
}

/**
 * With the flag g or y, `test` and `exec` leave their position in `lastIndex` for the next command. `replace` and `match` with g
 * always begin at 0, and `search` ignores it, so those go to a copy.
 * @type {(pattern: RegExp) => void}
 */
function protectPattern(pattern) {
  // Without those flags, `lastIndex` has no effect, and libraries reset it.
  if (!(pattern.global || pattern.sticky) || !isExtensible(pattern)) return void Object.seal(pattern);

  const copy = /** @type {any} */ (new RegExp(pattern));
  const refuse = () => {
    const remedy = "remove the flag, use matchAll, or create the pattern inside the function";
    throw new Mistake(`${pattern} of a module would keep its lastIndex for other entities; ${remedy}`);
  };
  for (const key of ["test", "exec", Symbol.match, Symbol.replace, Symbol.search]) {
    const isHarmless = key === Symbol.search || (pattern.global && typeof key === "symbol");
    defineProperty(pattern, key, { value: isHarmless ? copy[key].bind(copy) : refuse });
  }
  freeze(pattern);
}
