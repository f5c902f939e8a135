// The module "berth/sorting": `sort` and `toSorted` with the order of Node.js. The standard leaves that open for a comparator that
// never returns 0, such as `a > b ? -1 : 1`, but programs rely on it. V8 only asks whether a later item must come before an earlier
// one, and so does this merge sort. For a short list it also asks in the same order, so even contradicting answers agree.

import { native } from "berth/shared";

/** @typedef {(one: any, other: any) => number} Compare */

/** V8 sorts a list of up to this length by insertion alone. */
const SHORT_MAX = 63;
/** In a longer list, runs are extended to this length before they are merged. */
const RUN_MIN = 8;

const { sort: plainSort, toSorted: plainToSorted } = Array.prototype;
const { is } = Object;

/** @type {(items: any[], compare: Compare) => any[]} Returns `items`, or another array. */
function sorted(items, compare) {
  const { length } = items;
  const least = length <= SHORT_MAX ? length : RUN_MIN;
  let ends = [];
  for (let start = 0; start < length; start = ends[ends.length - 1]) {
    let end = endOfRun(items, start, compare);
    for (; end < length && end < start + least; end++) insert(items, start, end, compare);
    ends.push(end);
  }
  let spare = ends.length > 1 ? items.slice() : items;
  while (ends.length > 1) {
    const merged = [];
    for (let run = 0; run < ends.length; run += 2) {
      const end = ends[run + 1] ?? length;
      merge(items, spare, run === 0 ? 0 : ends[run - 1], ends[run], end, compare);
      merged.push(end);
    }
    [items, spare, ends] = [spare, items, merged];
  }
  return items;
}

/** @type {(items: any[], start: number, compare: Compare) => number} Finds the items in order, and reverses a falling run. */
function endOfRun(items, start, compare) {
  let end = start + 1;
  if (end === items.length) return end;
  const isFalling = +compare(items[end], items[start]) < 0;
  for (end++; end < items.length && +compare(items[end], items[end - 1]) < 0 === isFalling;) end++;
  if (!isFalling) return end;
  for (let low = start, high = end - 1; low < high; low++, high--) {
    const item = items[low];
    items[low] = items[high];
    items[high] = item;
  }
  return end;
}

/** @type {(items: any[], start: number, end: number, compare: Compare) => void} Moves the item at `end` into the run before it. */
function insert(items, start, end, compare) {
  const item = items[end];
  let low = start;
  for (let high = end; low < high;) {
    const middle = (low + high) >>> 1;
    if (+compare(item, items[middle]) < 0) high = middle;
    else low = middle + 1;
  }
  for (let place = end; place > low; place--) items[place] = items[place - 1];
  items[low] = item;
}

/** @type {(from: any[], to: any[], start: number, middle: number, end: number, compare: Compare) => void} */
function merge(from, to, start, middle, end, compare) {
  let earlier = start;
  let later = middle;
  let place = start;
  while (earlier < middle && later < end) {
    to[place++] = +compare(from[later], from[earlier]) < 0 ? from[later++] : from[earlier++];
  }
  while (earlier < middle) to[place++] = from[earlier++];
  while (later < end) to[place++] = from[later++];
}

/** @type {(list: any, compare: Compare) => any} As the standard says, `undefined` comes after the items, and then the holes. */
function sortInPlace(list, compare) {
  const length = Math.trunc(list.length);
  const items = [];
  let filled = 0;
  for (let place = 0; place < length; place++) {
    const item = list[place];
    if (item !== undefined) items.push(item);
    if (item !== undefined || place in list) filled++;
  }
  const result = sorted(items, compare);
  let place = 0;
  // A draft of a large state stays unchanged where no item moves.
  for (; place < result.length; place++) if (!is(list[place], result[place])) list[place] = result[place];
  for (; place < filled; place++) list[place] = undefined;
  for (; place < length; place++) delete list[place];
  return list;
}

/** Without a comparator, all engines agree. QuickJS's own methods also refuse wrong arguments. */
const methods = {
  /** @type {(this: any, compare?: Compare) => any} */
  sort(compare) {
    const isOurs = typeof compare === "function" && this !== undefined && this !== null;
    return isOurs ? sortInPlace(Object(this), compare) : plainSort.call(this, compare);
  },
  /** @type {(this: any, compare?: Compare) => any} */
  toSorted(compare) {
    const isOurs = typeof compare === "function" && this !== undefined && this !== null;
    if (!isOurs) return plainToSorted.call(this, compare);
    const copy = Array.from({ length: this.length }, (_, place) => this[place]);
    return sortInPlace(copy, compare);
  },
};

if (native.isUniform) Object.assign(Array.prototype, methods);
