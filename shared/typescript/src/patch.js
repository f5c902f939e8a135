// Applies the patches of states that a gateway sends on a socket. They are JSON Patches (RFC 6902) with `add`, `remove` and `replace`.

/** @typedef {{ op: string, path: string, value?: unknown, before?: string }} Operation */

/**
 * Changes a state in place, and returns it. Throws if the patch does not fit.
 * @param {unknown} state
 * @param {Operation[]} patch
 */
export function applyPatch(state, patch) {
  if (state === undefined || !patch.every((operation) => apply(state, operation))) throw new Error("a patch does not fit the state that was sent");
  return state;
}

/**
 * Copies a parsed value. Some runtimes lack `structuredClone`.
 * @param {any} value
 * @returns {any}
 */
export function copy(value) {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(copy);
  const members = { ...value };
  for (const name of Object.keys(members)) members[name] = copy(members[name]);
  return members;
}

/**
 * Returns false if the operation does not fit.
 * @param {any} state
 * @param {Operation} operation
 */
function apply(state, { op, path, value, before }) {
  const names = path.split("/").slice(1).map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  const name = names.pop();
  const parent = names.reduce((outer, step) => (has(outer, step) ? outer[step] : undefined), state);
  if (name === undefined || typeof parent !== "object" || parent === null) return false;
  if (!["add", "remove", "replace"].includes(op) || (op !== "add" && !has(parent, name))) return false;

  if (Array.isArray(parent)) {
    if (!/^\d+$/.test(name) || Number(name) > parent.length) return false;
    parent.splice(Number(name), op === "add" ? 0 : 1, ...(op === "remove" ? [] : [value]));
  } else if (op === "remove") delete parent[name];
  else set(parent, name, value, before);
  return true;
}

/**
 * Sets a member. A new one comes last, unless it belongs before another.
 * @param {Record<string, unknown>} object
 * @param {string} name
 * @param {unknown} value
 * @param {string} [before]
 */
function set(object, name, value, before) {
  const names = before !== undefined && has(object, before) ? Object.keys(object) : [];
  const later = names.slice(names.indexOf(before ?? "")).map((other) => /** @type {const} */ ([other, object[other]]));
  for (const [other] of later) delete object[other];
  // An assignment to `__proto__` would set the prototype.
  for (const [key, member] of [/** @type {const} */ ([name, value]), ...later]) {
    Object.defineProperty(object, key, { value: member, writable: true, enumerable: true, configurable: true });
  }
}

/**
 * @param {unknown} value
 * @param {string} name
 */
function has(value, name) {
  return typeof value === "object" && value !== null && Object.hasOwn(value, name);
}
