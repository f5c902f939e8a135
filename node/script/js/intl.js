// The module "berth/intl": the part of `Intl` that libraries for dates need. It gives the results of a browser whose locale is
// en-US and whose time zone is UTC, or throws.

import { formatter } from "berth/dates";
import { checkEnglish, formatNumber, localeCompare } from "berth/locale";

/** The options of `NumberFormat`. A browser ignores all other names. */
const OF_NUMBERS =
  /^(style|notation|signDisplay|useGrouping|numberingSystem|trailingZeroDisplay|rounding.*|m(in|ax)imum.*Digits)$/;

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

export const Intl = {
  DateTimeFormat: service("DateTimeFormat", (locales, options) => {
    checkEnglish("Intl.DateTimeFormat", locales);
    return formatter("Intl.DateTimeFormat", options, "any");
  }),
  NumberFormat: service("NumberFormat", (locales, options) => {
    const known = Object.fromEntries(Object.entries(options).filter(([name]) => OF_NUMBERS.test(name)));
    const format = (/** @type {any} */ value) =>
      formatNumber(typeof value === "bigint" ? value : Number(value), locales, known, "Intl.NumberFormat");
    format(0);
    return { format };
  }),
  Collator: service("Collator", (locales, options) => {
    const own = { ...options };
    const compare = (/** @type {string} */ one, /** @type {string} */ other) => localeCompare(one, other, locales, own);
    compare("", "");
    return { compare };
  }),
};
