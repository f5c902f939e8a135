// The module "berth/sealing": freezes the built-in objects once the modules have loaded, so that no command can change what
// other commands see.

import { native } from "berth/shared";

const { defineProperty, freeze, getOwnPropertyDescriptor, getPrototypeOf, isExtensible } = Object;
const { deleteProperty, ownKeys } = Reflect;

/** The global names of JavaScript and Berth, without those that modules add. */
let builtInNames = [];
/** All global names once the modules have loaded. */
let loadedNames = new Set();

/** @type {Map<string, any>} The built-in modules that were evaluated on demand. */
const modules = new Map();
let isSealed = false;

/** @type {(name: string) => any} Returns the exports of a built-in module, which is evaluated at the first call. */
export function lazily(name) {
  if (!modules.has(name)) {
    const exports = native.evaluate(name);
    if (isSealed) freezeAll(new Set(Object.values(exports)));
    modules.set(name, exports);
  }
  return modules.get(name);
}

/** @type {(name: string, module: string) => void} Defines a global that is an export of such a module. */
export function defineLazily(name, module) {
  const accessors = {
    get: () => lazily(module)[name],
    /** @param {unknown} value Such as a polyfill. This throws once the global is sealed. */
    set: (value) => defineProperty(globalThis, name, { value, writable: true }),
  };
  defineProperty(globalThis, name, { ...accessors, configurable: true });
}

export function noteGlobals() {
  builtInNames = ownKeys(globalThis);
}

/** `shared` are further objects that all kinds use. */
export function seal(shared) {
  // Without this accessor, "__proto__" is a key like any other.
  deleteProperty(Object.prototype, "__proto__");
  for (const name of ["stackTraceLimit", "prepareStackTrace"]) {
    // Libraries set these for a moment, and would fail if that threw.
    const value = Error[name];
    defineProperty(Error, name, { get: freeze(() => value), set: ignore });
  }
  const objects = new Set([...shared, ...unnamedPrototypes(), ignore, ...[...modules.values()].flatMap(Object.values)]);
  for (const name of builtInNames) {
    if (!(name in globalThis)) continue;
    const { get, set } = getOwnPropertyDescriptor(globalThis, name) ?? {};
    if (get !== undefined && set !== undefined) {
      defineProperty(globalThis, name, { configurable: false });
      objects.add(get).add(set);
      continue;
    }
    const value = globalThis[name];
    defineProperty(globalThis, name, { value, writable: false, configurable: false });
    if (value !== globalThis && Object(value) === value) objects.add(value);
  }
  freezeAll(objects);
  isSealed = true;
  loadedNames = new Set(ownKeys(globalThis));
}

/** @param {Set<any>} objects */
function freezeAll(objects) {
  const prototypes = addParts(objects);
  // Nobody assigns to a member of a string or a number.
  for (const primitive of [String, Number, Boolean, BigInt, Symbol]) prototypes.delete(primitive.prototype);
  for (const prototype of prototypes) allowOverriding(prototype);
  for (const object of objects) freeze(object);
}

/** Removes the globals that a command has added. Returns false if the global object is still not as it was. */
export function tidyGlobals() {
  const isIntact = isExtensible(globalThis) && getPrototypeOf(globalThis) === Object.prototype;
  if (native.countOwnKeys(globalThis) === loadedNames.size) return isIntact;
  return isIntact && ownKeys(globalThis).every((name) => loadedNames.has(name) || deleteProperty(globalThis, name));
}

function ignore() {}

/** The prototypes that no global leads to. */
function unnamedPrototypes() {
  const { Iterator } = /** @type {any} */ (globalThis);
  const iterators = [
    ...[[], "", new Map(), new Set()].map((iterable) => iterable[Symbol.iterator]()),
    "".matchAll(/a/g),
    Iterator.from([]).map(ignore),
    Iterator.from({ next: ignore }),
    Iterator.concat?.(),
    Iterator.zip?.([]),
  ];
  const functions = [function* () {}, async function () {}, async function* () {}];
  return [...iterators, ...functions].filter(Boolean).map(getPrototypeOf);
}

/** Adds the functions and prototypes that the objects lead to, and returns the prototypes. Data that modules add is theirs. */
function addParts(objects) {
  const prototypes = new Set();
  for (const object of objects) {
    if (isSealed && Object.isFrozen(object)) continue;
    const parent = getPrototypeOf(object);
    if (parent !== null) objects.add(parent);
    if (parent !== null && (typeof parent !== "function" || parent === Function.prototype)) prototypes.add(parent);
    for (const key of ownKeys(object)) {
      if (typeof object === "function" && (key === "name" || key === "length")) continue;
      const { value, get, set } = getOwnPropertyDescriptor(object, key) ?? {};
      if (get !== undefined) objects.add(get);
      if (set !== undefined) objects.add(set);
      if (typeof value === "function" || key === Symbol.unscopables) objects.add(value);
      if (key !== "prototype" || Object(value) !== value) continue;
      prototypes.add(value);
      objects.add(value);
    }
  }
  return prototypes;
}

/**
 * A frozen member also forbids assignments to objects that inherit it, such as `error.name = "Late"` or
 * `counts["constructor"] = 1`. So each becomes an accessor that gives the inheriting object a member of its own.
 */
function allowOverriding(prototype) {
  for (const key of ownKeys(prototype)) {
    const { value, writable, configurable } = getOwnPropertyDescriptor(prototype, key) ?? {};
    if (!writable || !configurable) continue;
    const accessors = {
      get: () => value,
      set(own) {
        if (this === prototype) throw new TypeError(`${String(key)} is built in, so commands cannot replace it`);
        defineProperty(this, key, { value: own, writable: true, enumerable: true, configurable: true });
      },
    };
    defineProperty(prototype, key, { get: freeze(accessors.get), set: freeze(accessors.set) });
  }
}
