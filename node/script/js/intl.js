// The module "berth/intl": the part of `Intl` that libraries for dates need. It gives the results of a browser whose locale is
// en-US and whose time zone is UTC, or throws.

import { formatter } from "berth/dates";
import { formatNumber, localeCompare, unsupported } from "berth/locale";
import { Locale } from "berth/regions";
import { native } from "berth/shared";

/** The options of `NumberFormat`. A browser ignores all other names. */
const OF_NUMBERS =
  /^(style|notation|signDisplay|useGrouping|numberingSystem|trailingZeroDisplay|rounding.*|m(in|ax)imum.*Digits)$/;
const isOfMoney = (/** @type {string} */ name) => native.isUniform && /^currency(Display|Sign)?$/.test(name);

/** @typedef {string | string[] | undefined} Locales */

/**
 * A class that may also be called without `new`. Its methods are own members of each instance, because scripts detach `format`.
 * @type {(name: string, make: (locales: Locales, options: any) => object) => Function}
 */
function service(name, make) {
  function Service(/** @type {Locales} */ locales, /** @type {object} */ options = {}) {
    return Object.assign(Object.create(Service.prototype), make(locales, options));
  }
  return Object.defineProperty(Service, "name", { value: name });
}

/**
 * A decimal text stays one, so that it keeps all its digits. So does the text of an object, such as a number of big.js.
 * @type {(value: any) => number | bigint | string}
 */
function numberOf(value) {
  if (!native.isUniform) return typeof value === "bigint" ? value : Number(value);
  const plain = Object(value) === value ? primitiveOf(value) : value;
  if (typeof plain === "bigint") return plain;
  const number = Number(plain);
  if (typeof plain !== "string" || number === 0 || !Number.isFinite(number)) return number;
  return /^\s*0[box]/i.test(plain) ? BigInt(plain) : plain.trim();
}

/** @type {(object: any) => unknown} */
function primitiveOf(object) {
  const value = object[Symbol.toPrimitive] ? object[Symbol.toPrimitive]("number") : object.valueOf();
  return Object(value) === value ? object.toString() : value;
}

export const Intl = {
  DateTimeFormat: service("DateTimeFormat", (locales, options) =>
    formatter("Intl.DateTimeFormat", locales, options, "any"),
  ),
  NumberFormat: service("NumberFormat", (locales, options) => {
    const known = Object.fromEntries(
      Object.entries(options).filter(([name]) => OF_NUMBERS.test(name) || isOfMoney(name)),
    );
    const format = (/** @type {any} */ value) => formatNumber(numberOf(value), locales, known, "Intl.NumberFormat");
    format(0);
    return { format };
  }),
  Collator: service("Collator", (locales, options) => {
    const own = { ...options };
    const compare = (/** @type {string} */ one, /** @type {string} */ other) => localeCompare(one, other, locales, own);
    compare("", "");
    return { compare };
  }),
  Locale,
  supportedValuesOf(/** @type {string} */ key) {
    if (key === "timeZone") return native.zoneNames().sort();
    if (key === "calendar" || key === "numberingSystem") return [key === "calendar" ? "gregory" : "latn"];
    throw unsupported("Intl.supportedValuesOf", key);
  },
};
