// The module "berth/defaults": makes zod hand out a new copy of a default each time. zod copies only the outermost level of a value
// for `default` and `prefault`, and nothing of one for `catch`. So a function that changed its own argument would change the schema,
// which all entities share. Other libraries hide their schemas, so "berth/standard" copies their whole results.

/** Limits on the objects that are searched, because a recursive schema may make new parts without end. */
const VISITS_MAX = { ofKinds: 200_000, ofVariables: 5000 };
const { defineProperty, getOwnPropertyDescriptor, getPrototypeOf, keys, prototype: plainObject } = Object;

/** @type {(kinds: Iterable<any>, values: object[]) => void} `values` are further objects, of which some may be schemas. */
export function separateDefaults(kinds, values) {
  const seen = new Set();
  const ofKinds = [...kinds].flatMap(({ state, commands, events, reply }) => [state, commands, events, reply]);
  search(ofKinds, seen, VISITS_MAX.ofKinds);
  search(values.filter(isOfZod), seen, VISITS_MAX.ofVariables);
}

/** @type {(value: any) => boolean} */
function isOfZod(value) {
  try {
    return "_zod" in value;
  } catch {
    // A proxy may throw.
    return false;
  }
}

/** @type {(waiting: any[], seen: Set<object>, visits: number) => void} */
function search(waiting, seen, visits) {
  for (const value of waiting) {
    if (typeof value !== "object" || value === null || seen.has(value)) continue;
    if (visits-- === 0) return;
    seen.add(value);
    try {
      for (const part of isOfZod(value) ? separated(value) : Object.values(value)) waiting.push(part);
    } catch {
      // A getter has failed, and will fail again if a command needs it.
    }
  }
}

/** @type {(schema: any) => unknown[]} Changes one schema, and returns the members that may have others. */
function separated({ _zod: zod }) {
  const { def } = zod;
  if (def.type === "lazy") return [zod.innerType];
  if (def.type === "object") return [def.shape, def.catchall];
  if (def.type === "catch") {
    const make = def.catchValue;
    def.catchValue = Object.assign((/** @type {unknown} */ context) => copied(make(context), new Map()), make);
  } else if (def.type === "default" || def.type === "prefault") {
    const { get, value } = getOwnPropertyDescriptor(def, "defaultValue") ?? {};
    defineProperty(def, "defaultValue", { get: () => copied(get === undefined ? value : get.call(def), new Map()) });
  }
  return [
    def.innerType,
    def.element,
    def.valueType,
    def.items,
    def.rest,
    def.options,
    def.left,
    def.right,
    def.in,
    def.out,
  ];
}

/** @type {(value: any, copies: Map<object, any>) => any} Unlike `structuredClone`, it keeps functions and instances of classes. */
export function copied(value, copies) {
  if (typeof value !== "object" || value === null) return value;
  if (copies.has(value)) return copies.get(value);
  const prototype = getPrototypeOf(value);
  if (prototype === Date.prototype) return new Date(value.getTime());
  const copy = emptyOf(prototype);
  if (copy === undefined) return value;
  copies.set(value, copy);
  if (copy instanceof Map) for (const [key, item] of value) copy.set(key, copied(item, copies));
  else if (copy instanceof Set) for (const item of value) copy.add(item);
  else for (const key of keys(value)) copy[key] = copied(value[key], copies);
  return copy;
}

/** @type {(prototype: object | null) => any} */
function emptyOf(prototype) {
  if (prototype === plainObject || prototype === null) return Object.create(prototype);
  const type = [Array, Map, Set].find((known) => known.prototype === prototype);
  return type && Reflect.construct(type, []);
}
