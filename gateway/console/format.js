// Formats numbers, times and lists for people. Values from entities never pass through here, because they must stay exact.

import { gatewayNow } from "./api.js";
import { h } from "./dom.js";

const whole = new Intl.NumberFormat("en");
const rounded = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** @param {number} value */
export function count(value) {
  return whole.format(value);
}

/**
 * @param {number} value
 * @param {string} noun
 * @param {string} [nouns]
 */
export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${value === 1 ? noun : nouns}`;
}

/** @param {number} value */
export function rate(value) {
  return rounded.format(Math.round(value * 10) / 10);
}

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 4);
  return `${Number((value / 1024 ** power).toPrecision(3))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds > 0 && seconds < 1) return `${Number((seconds * 1000).toPrecision(2))} ms`;
  if (seconds < 120) return `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/**
 * Shows a time in the browser's zone, with its day unless that is today. The tooltip has the exact time.
 * @param {string} exact As in RFC 3339.
 */
export function time(exact) {
  const date = new Date(exact);
  if (Number.isNaN(date.getTime())) return h("time", null, exact);
  const isToday = date.toDateString() === new Date().toDateString();
  return h("time", { datetime: exact, title: exact }, `${isToday ? "" : `${day.format(date)}, `}${clock.format(date)}`);
}

/**
 * Says how far a time is from now, such as "in 5 min".
 * @param {string} exact As in RFC 3339.
 */
export function relative(exact) {
  const seconds = Math.round((Date.parse(exact) - gatewayNow()) / 1000);
  if (seconds === 0) return "just now";
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(-seconds)} ago`;
}

/**
 * Turns a time of a link into the value of a control, which is in the browser's zone.
 * @param {string | null} exact As in RFC 3339.
 */
export function localTime(exact) {
  const date = new Date(exact ?? "");
  if (Number.isNaN(date.getTime())) return "";
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/**
 * The reverse of `localTime`.
 * @param {string} local
 */
export function utcTime(local) {
  const date = new Date(local);
  return Number.isNaN(date.getTime()) ? null : date.toISOString().replace(".000", "");
}

/**
 * Lists the first few items, such as "1, 2, 3 and 40 more".
 * @param {(string | number)[]} items
 */
export function some(items, most = 6) {
  if (items.length > most) return `${items.slice(0, most).join(", ")} and ${count(items.length - most)} more`;
  return items.length > 1 ? `${items.slice(0, -1).join(", ")} and ${items.at(-1)}` : items.join("");
}

/**
 * Cuts text that is longer than `most` characters.
 * @param {string} text
 * @param {number} most
 */
export function shorten(text, most) {
  return text.length > most ? `${text.slice(0, most).replace(/[\uD800-\uDBFF]$/, "")}…` : text;
}
