// The module "berth/locale": the methods that take a locale. QuickJS ignores their arguments. These give the results of a
// browser whose own locale is en-US and whose time zone is UTC, or throw.

import { lazily } from "berth/sealing";
import { native, stringify } from "berth/shared";

const COLLATION = ["sensitivity", "numeric", "caseFirst", "ignorePunctuation"];
/** These languages have their own rules for upper and lower case. */
const SPECIAL_CASES = /^(az|el|hy|lt|tr)(-|$)/i;

export function unsupported(method, what) {
  return new RangeError(
    `${method} does not support ${what} in kinds; store the plain value, and format it in the client`,
  );
}

/** The first of the locales, or undefined. */
export function first(locales) {
  const locale = Array.isArray(locales) ? locales[0] : locales;
  if (typeof locale?.baseName === "string") return `${locale}`;
  if (locale === undefined || typeof locale === "string") return locale;
  throw new TypeError('a locale must be a string such as "en-US"');
}

/** Returns the options, unless one has a name that is not `known`. */
export function checked(method, options, known) {
  const unknown = Object.keys(options ?? {}).find((name) => options[name] !== undefined && !known.includes(name));
  if (unknown !== undefined) throw unsupported(method, `the option ${unknown}`);
  return options ?? {};
}

export function localeCompare(text, other, locales, options) {
  if (locales === undefined && options === undefined) return native.compare(`${text}`, `${other}`, "{}");
  const { usage = "sort", ...rest } = options ?? {};
  if (usage !== "sort") throw unsupported("localeCompare", `the usage ${usage}`);
  const given = { ...checked("localeCompare", rest, COLLATION), locale: first(locales) };
  for (const flag of ["numeric", "ignorePunctuation"]) if (given[flag] !== undefined) given[flag] = !!given[flag];
  return native.compare(`${text}`, `${other}`, stringify(given));
}

const changeCase = (method, plain) => (text, locales) => {
  const locale = first(locales) ?? "en";
  if (SPECIAL_CASES.test(locale)) throw unsupported(method, `the locale ${locale}`);
  return plain(`${text}`);
};

export const formatNumber = (number, locales, options, method = "toLocaleString") =>
  lazily("berth/numbers").format(number, locales, options, method);

const formatDate =
  (method, shown) =>
  (date, locales, options = {}) => {
    if (Number.isNaN(date.getTime())) return "Invalid Date";
    return lazily("berth/dates")
      .formatter(method, locales, options ?? {}, shown)
      .format(date);
  };

const formatList = (list, locales, options) =>
  Array.from(list, (item) => item?.toLocaleString(locales, options) ?? "").join();

/** Replaces a method by a function whose first parameter is `this`. */
function replace(prototype, name, implementation) {
  const methods = {
    [name](...values) {
      return implementation(this, ...values);
    },
  };
  prototype[name] = methods[name];
}

if (native.isStrict) {
  replace(String.prototype, "localeCompare", localeCompare);
  for (const [name, plain] of Object.entries({
    toLocaleLowerCase: (text) => text.toLowerCase(),
    toLocaleUpperCase: (text) => text.toUpperCase(),
  })) {
    replace(String.prototype, name, changeCase(name, plain));
  }
  for (const { prototype } of [Number, BigInt]) {
    replace(prototype, "toLocaleString", (number, ...rest) => formatNumber(number.valueOf(), rest[0], rest[1]));
  }
  const dates = { toLocaleString: "all", toLocaleDateString: "date", toLocaleTimeString: "time" };
  for (const [name, shown] of Object.entries(dates)) replace(Date.prototype, name, formatDate(name, shown));
  replace(Array.prototype, "toLocaleString", formatList);
  replace(Object.getPrototypeOf(Uint8Array.prototype), "toLocaleString", formatList);
}
