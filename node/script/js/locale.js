// The module "berth/locale": the methods that take a locale. QuickJS ignores their arguments. These give the results of a
// browser whose own locale is en-US and whose time zone is UTC, or throw.

import { lazily } from "berth/sealing";
import { native, stringify } from "berth/shared";

const COLLATION = ["sensitivity", "numeric", "caseFirst", "ignorePunctuation"];
const DIGITS = ["minimumIntegerDigits", "minimumFractionDigits", "maximumFractionDigits", "useGrouping", "signDisplay"];
/** Deployments of release 0.3.0 lack these options. */
const STYLES = native.isUniform ? ["style", "currency", "currencyDisplay"] : [];
const SIGN_DISPLAYS = ["auto", "always", "exceptZero", "negative", "never"];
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
function checked(method, options, known) {
  const unknown = Object.keys(options ?? {}).find((name) => options[name] !== undefined && !known.includes(name));
  if (unknown !== undefined) throw unsupported(method, `the option ${unknown}`);
  return options ?? {};
}

function checkEnglish(method, locales) {
  const locale = first(locales);
  if (locale !== undefined && !/^en(-US)?$/i.test(locale)) throw unsupported(method, `the locale ${locale}`);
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

export function formatNumber(number, locales, options, method = "toLocaleString") {
  checkEnglish(method, locales);
  const given = checked(method, options, [...DIGITS, ...STYLES]);
  const { before, gap, after, power, usual } = styleOf(method, given);
  const { minimumFractionDigits: least = Math.min(usual[0], given.maximumFractionDigits ?? usual[0]) } = given;
  const { maximumFractionDigits: most = Math.max(least, usual[1]) } = given;
  if (!Number.isInteger(least) || !Number.isInteger(most) || least < 0 || most < least || most > 100) {
    throw new RangeError("the numbers of fraction digits must be integers from 0 to 100, the minimum first");
  }
  const { useGrouping = true, minimumIntegerDigits: width = 1 } = given;
  if (!Number.isInteger(width) || width < 1 || width > 21)
    throw new RangeError("minimumIntegerDigits must be from 1 to 21");
  if (typeof useGrouping !== "boolean") throw unsupported(method, `useGrouping: ${useGrouping}`);
  const { signDisplay = "auto" } = given;
  if (!SIGN_DISPLAYS.includes(signDisplay)) throw unsupported(method, `signDisplay: ${signDisplay}`);
  if (Number.isNaN(number)) return `${signOf(number, true, signDisplay)}${before}NaN${after}`;
  if (number === Infinity || number === -Infinity) return `${signOf(number, false, signDisplay)}${before}∞${after}`;
  const digits = String(scaled(number < 0 ? -number : number, most + power)).padStart(most + width, "0");
  const whole = digits.slice(0, digits.length - most);
  const fraction = digits.slice(whole.length).replace(/0+$/, "").padEnd(least, "0");
  const sign = signOf(number, !/[1-9]/.test(digits), signDisplay);
  return sign + before + gap + (useGrouping ? grouped(whole) : whole) + (fraction === "" ? "" : `.${fraction}`) + after;
}

/**
 * The texts around a number, the power of ten by which it is multiplied, and its usual range of fraction digits.
 * @type {(method: string, given: any) => { before: string, gap: string, after: string, power: number, usual: number[] }}
 */
function styleOf(method, { style = "decimal", currency, currencyDisplay = "symbol" }) {
  const plain = { before: "", gap: "", after: "", power: 0, usual: [0, 3] };
  if (style === "decimal") return plain;
  if (style === "percent") return { ...plain, after: "%", power: 2, usual: [0, 0] };
  if (style !== "currency") throw unsupported(method, `style: ${style}`);
  if (currencyDisplay !== "symbol" && currencyDisplay !== "code") {
    throw unsupported(method, `currencyDisplay: ${currencyDisplay}`);
  }
  const { symbol, gap, digits } = lazily("berth/currencies").currencyOf(currency, currencyDisplay === "code");
  return { ...plain, before: symbol, gap, usual: [digits, digits] };
}

/** @type {(number: number | bigint, isZero: boolean, display: string) => string} `isZero` is about the rounded number. */
function signOf(number, isZero, display) {
  if (display === "never" || (isZero && (display === "exceptZero" || display === "negative"))) return "";
  if (number < 0 || Object.is(number, -0)) return "-";
  return display === "always" || display === "exceptZero" ? "+" : "";
}

/** Multiplies by 10 ** places and rounds. As in browsers, that applies to the decimal form: 1.0005 becomes 1.001. */
function scaled(number, places) {
  if (typeof number === "bigint") return number * 10n ** BigInt(places);
  const [mantissa, exponent] = number.toExponential().split("e");
  const digits = mantissa.replace(".", "");
  const shift = Number(exponent) - (digits.length - 1) + places;
  const unit = 10n ** BigInt(Math.abs(shift));
  return shift >= 0 ? BigInt(digits) * unit : (BigInt(digits) + unit / 2n) / unit;
}

function grouped(whole) {
  const head = whole.length % 3 || 3;
  return whole.slice(0, head) + whole.slice(head).replace(/.../g, ",$&");
}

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
