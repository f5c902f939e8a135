// Compares two JSON values, and lays the result out as lines. Pure.

/**
 * A value that fits on one line, or a bracket of a larger one. A member has its `key`, and a bracket has no `value`.
 * @typedef {{ sign: Sign, depth: number, key?: string, bracket?: string, value?: unknown }} Line
 * @typedef {" " | "+" | "-"} Sign
 * @typedef {{ lines: Line[], changes: number }} Difference
 */

/** The number of unchanged lines that stay on each side of a change when the rest is folded. */
const CONTEXT = 3;
/** An object or array of scalars stays on one line if it has about this many characters at most. */
const INLINE_CHARACTERS_MAX = 56;

/**
 * Lays out `after`, with what it has gained and lost since `before`. Undefined stands for an entity that does not exist.
 * @param {unknown} before
 * @param {unknown} after
 */
export function difference(before, after) {
  /** @type {Difference} */
  const result = { lines: [], changes: 0 };
  compare(before, after, undefined, 0, result);
  return result;
}

/**
 * Replaces each long run of unchanged lines by its length.
 * @param {Line[]} lines
 */
export function fold(lines) {
  /** @type {(Line | number)[]} */
  const folded = [];
  let start = 0;
  for (let end = 0; end <= lines.length; end++) {
    const line = lines[end];
    if (line?.sign === " ") continue;
    const hidden = end - start - 2 * CONTEXT;
    if (hidden > 1) folded.push(...lines.slice(start, start + CONTEXT), hidden, ...lines.slice(end - CONTEXT, end));
    else folded.push(...lines.slice(start, end));
    if (line) folded.push(line);
    start = end + 1;
  }
  return folded;
}

/**
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
export function isObject(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Reads a member, but nothing that objects inherit, such as `constructor`.
 * @param {Record<string, unknown>} object
 * @param {string} key
 */
export function member(object, key) {
  return Object.hasOwn(object, key) ? object[key] : undefined;
}

/**
 * @param {unknown} before
 * @param {unknown} after
 * @param {string | undefined} key
 * @param {number} depth
 * @param {Difference} result
 */
function compare(before, after, key, depth, result) {
  const { lines } = result;
  if (isSame(before, after)) {
    layOut(after, " ", key, depth, lines);
  } else if (isObject(before) && isObject(after)) {
    lines.push({ sign: " ", depth, key, bracket: "{" });
    for (const name of new Set([...Object.keys(after), ...Object.keys(before)])) {
      compare(member(before, name), member(after, name), name, depth + 1, result);
    }
    lines.push({ sign: " ", depth, bracket: "}" });
  } else if (Array.isArray(before) && Array.isArray(after)) {
    lines.push({ sign: " ", depth, key, bracket: "[" });
    for (const [was, is] of align(before, after)) compare(was, is, undefined, depth + 1, result);
    lines.push({ sign: " ", depth, bracket: "]" });
  } else {
    layOut(before, "-", key, depth, lines);
    layOut(after, "+", key, depth, lines);
    result.changes++;
  }
}

/**
 * Pairs the items of two arrays. Equal items at the end pair up from there, so that one insertion or removal is one change.
 * @param {unknown[]} before
 * @param {unknown[]} after
 */
function align(before, after) {
  let tail = 0;
  while (tail < Math.min(before.length, after.length) && isSame(before.at(-1 - tail), after.at(-1 - tail))) tail++;
  const [was, is] = [before.slice(0, before.length - tail), after.slice(0, after.length - tail)];
  const head = Array.from({ length: Math.max(was.length, is.length) }, (_, index) => [was[index], is[index]]);
  return [...head, ...after.slice(is.length).map((item) => [item, item])];
}

/**
 * @param {unknown} a
 * @param {unknown} b
 * @returns {boolean}
 */
function isSame(a, b) {
  if (a === b) return true;
  if (Array.isArray(a) && Array.isArray(b))
    return a.length === b.length && a.every((item, index) => isSame(item, b[index]));
  if (!isObject(a) || !isObject(b)) return false;
  const keys = Object.keys(a);
  return keys.length === Object.keys(b).length && keys.every((key) => isSame(a[key], member(b, key)));
}

/**
 * @param {unknown} value
 * @param {Sign} sign
 * @param {string | undefined} key
 * @param {number} depth
 * @param {Line[]} lines
 */
function layOut(value, sign, key, depth, lines) {
  if (value === undefined) return;
  if (typeof value !== "object" || value === null || (depth > 0 && isSmall(value))) {
    return void lines.push({ sign, depth, key, value });
  }
  const [open, close] = Array.isArray(value) ? ["[", "]"] : ["{", "}"];
  const entries = Object.entries(value);
  lines.push({ sign, depth, key, bracket: entries.length ? open : `${open}${close}` });
  for (const [name, item] of entries) layOut(item, sign, Array.isArray(value) ? undefined : name, depth + 1, lines);
  if (entries.length) lines.push({ sign, depth, bracket: close });
}

/**
 * True if an object or array fits on one line.
 * @param {object} value
 */
export function isSmall(value) {
  let left = INLINE_CHARACTERS_MAX;
  return Object.entries(value).every(([key, item]) => {
    if (typeof item === "object" && item !== null) return false;
    left -= key.length + String(item).length + 4;
    return left >= 0;
  });
}
