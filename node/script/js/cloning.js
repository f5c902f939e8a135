// The module "berth/cloning": `structuredClone` for values that JSON cannot hold.

const ERRORS = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];

/** @type {(value: any, copies?: Map<object, any>) => any} */
export function clone(value, copies = new Map()) {
  if (typeof value === "function" || typeof value === "symbol") throw refusal(typeof value);
  if (typeof value !== "object" || value === null) return value;
  if (copies.has(value)) return copies.get(value);
  const inner = (/** @type {unknown} */ part) => clone(part, copies);
  const copy = shell(value, inner);
  copies.set(value, copy);
  if (copy instanceof Map) for (const [key, item] of value) copy.set(inner(key), inner(item));
  else if (copy instanceof Set) for (const item of value) copy.add(inner(item));
  else if (Array.isArray(copy) || copy.constructor === Object) {
    for (const key of Object.keys(value)) {
      const member = { value: inner(value[key]), writable: true, enumerable: true, configurable: true };
      Object.defineProperty(copy, key, member);
    }
  }
  return copy;
}

/**
 * A copy without members. That of an instance of any other class is a plain object.
 * @type {(value: any, inner: (part: unknown) => any) => any}
 */
function shell(value, inner) {
  // oxlint-disable-next-line unicorn/no-new-array -- It keeps the holes of a sparse array.
  if (Array.isArray(value)) return new Array(value.length);
  if (value instanceof Map) return new Map();
  if (value instanceof Set) return new Set();
  if (value instanceof Date) return new Date(value.getTime());
  if (value instanceof RegExp) return new RegExp(value.source, value.flags);
  if (value instanceof ArrayBuffer) return value.slice(0);
  if (value instanceof DataView) return new DataView(inner(value.buffer), value.byteOffset, value.byteLength);
  if (ArrayBuffer.isView(value)) {
    const { buffer, byteOffset, length, [Symbol.toStringTag]: type } = /** @type {any} */ (value);
    return new globalThis[type](inner(buffer), byteOffset, length);
  }
  if (value instanceof Error) {
    const type = ERRORS.find(({ name }) => name === value.name) ?? Error;
    return Object.assign(new type(value.message), { stack: value.stack });
  }
  if ([Boolean, Number, String, BigInt].some((type) => value instanceof type)) return Object(value.valueOf());
  const opaque = [WeakMap, WeakSet, Promise].find((type) => value instanceof type);
  if (opaque !== undefined) throw refusal(opaque.name);
  return {};
}

/** @type {(what: string) => Error} */
const refusal = (what) => Object.assign(new Error(`a ${what} cannot be cloned`), { name: "DataCloneError" });
