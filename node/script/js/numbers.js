// The module "berth/numbers": writes numbers, percentages and amounts of money in a few locales, as in version 48 of Unicode's CLDR.

import { checked, first, unsupported } from "berth/locale";
import { native } from "berth/shared";

/**
 * @typedef {object} Conventions
 * @property {string} group
 * @property {string} point
 * @property {string} minus
 * @property {string} percent A pattern, in which `-` stands for the sign, `#` for the number, and `¤` for the currency.
 * @property {string} money
 * @property {string} symbols Those that differ from en-US. A code alone stands for itself.
 * @property {boolean} [sparesThousands] True if four digits are not grouped.
 * @property {boolean} [hasLakhs] True if the groups before the last one have two digits.
 */

const OPTIONS = [
  ...["minimumIntegerDigits", "minimumFractionDigits", "maximumFractionDigits", "useGrouping", "signDisplay"],
  // Deployments of release 0.3.0 lack these.
  ...(native.isUniform ? ["style", "currency", "currencyDisplay"] : []),
];
const SIGN_DISPLAYS = ["auto", "always", "exceptZero", "negative", "never"];

/** Any other currency is shown by its code. */
const SYMBOLS = `AUD=A$ BRL=R$ CAD=CA$ CNY=CN¥ EUR=€ GBP=£ HKD=HK$ ILS=₪ INR=₹ JPY=¥ KRW=₩ MXN=MX$ NZD=NZ$ PHP=₱ TWD=NT$ USD=$ VND=₫
  XAF=FCFA XCD=EC$ XCG=Cg. XOF=F\u202fCFA XPF=CFPF XXX=¤`;
/** The currencies that do not have two digits after the point, by their number of those. */
const DIGITS = {
  0: `ADP AFN ALL BIF BYR CLP COP DJF ESP GNF HUF IDR IQD IRR ISK ITL JPY KMF KPW KRW LAK LBP LUF MGA MGF MMK MRO PKR PYG RWF SLL SOS
      STD SYP TMM TRL UGX UYI VND VUV XAF XOF XPF YER ZMK ZWD`,
  3: "BHD JOD KWD LYD OMR TND",
  4: "CLF UYW",
};

const POINT = { group: ",", point: ".", minus: "-", percent: "-#%", money: "-¤#", symbols: "" };
const COMMA = { ...POINT, group: ".", point: ",", money: "-#\u00a0¤" };
const SPACED = { ...COMMA, percent: "-#\u00a0%" };
/** @type {Record<string, Conventions>} A language alone stands for the first of its locales. */
const LOCALES = {
  "en-US": POINT,
  "en-AU": {
    ...POINT,
    symbols: "AUD=$ BRL CAD CNY EUR GBP HKD ILS INR JPY KRW MXN NZD PHP SCR=Rs TWD USD VND XAF XCD XOF XPF=CFP",
  },
  "en-CA": { ...POINT, symbols: "CAD=$ JPY=JP¥ USD=US$ XCG=Cg" },
  "en-GB": { ...POINT, symbols: "JPY=JP¥ USD=US$" },
  "en-IN": { ...POINT, hasLakhs: true, symbols: "JPY=JP¥" },
  "de-DE": { ...SPACED, symbols: "AUD=AU$ PHP THB=฿ XXX" },
  "es-ES": {
    ...SPACED,
    sparesThousands: true,
    symbols: "AUD BRL CAD CNY GBP HKD ILS INR JPY KRW MXN NZD PHP THB=฿ TWD USD=US$ XAF XCD XOF",
  },
  "es-MX": {
    ...POINT,
    symbols: "AUD BRL CAD CNY EUR GBP HKD ILS INR JPY KRW MRU=UM MXN=$ NZD PHP TWD USD VND XAF XCD XOF",
  },
  "fr-FR": {
    ...SPACED,
    group: "\u202f",
    symbols: `ARS=$AR AUD=$AU BMD=$BM BND=$BN BZD=$BZ CAD=$CA CLP=$CL CNY COP=$CO FJD=$FJ FKP=£FK GBP=£GB GIP=£GI HKD JPY LBP=£LB
      MXN=$MX NAD=$NA NZD=$NZ PHP SBD=$SB SGD=$SG SRD=$SR TTD=$TT TWD USD=$US UYU=$UY WST=$WS XCD XPF=FCFP`,
  },
  "it-IT": { ...COMMA, sparesThousands: true, symbols: "BRL HKD INR JPY KRW MXN THB=฿ TWD USD VND XCG=Cf" },
  "ja-JP": { ...POINT, symbols: "CNY=元 JPY=￥ PHP XCG=Cg XXX" },
  "nl-NL": {
    ...COMMA,
    money: "¤\u00a0-#",
    symbols: "AUD=AU$ CAD=C$ FJD=FJ$ JPY=JP¥ PHP SBD=SI$ THB=฿ USD=US$ XPF XXX ZWG=ZiG",
  },
  "pl-PL": {
    ...COMMA,
    group: "\u00a0",
    sparesThousands: true,
    symbols: "AUD CAD CNY GBP HKD ILS INR JPY KRW MXN NZD PHP PLN=zł TWD USD VND XCG",
  },
  "pt-BR": { ...COMMA, money: "-¤\u00a0#", symbols: "AUD=AU$ JPY=JP¥ PHP THB=฿ USD=US$" },
  "sv-SE": {
    ...SPACED,
    group: "\u00a0",
    minus: "\u2212",
    symbols: `AUD BBD=Bds$ BMD=BM$ BRL=BR$ BSD=BS$ BZD=BZ$ CNY DKK=Dkr DOP=RD$ EGP=EG£ GBP HKD INR ISK=Ikr JMD=JM$ JPY KRW NOK=Nkr
      NZD PHP SEK=kr TWD USD=US$ VND XCG`,
  },
  "zh-CN": { ...POINT, symbols: "AUD=AU$ CNY=¥ JPY=JP¥ PHP USD=US$ XXX" },
};

/** @typedef {number | bigint | string} Numeric A text is that of a finite decimal, which may have an exponent. */

/** @type {(number: Numeric, locales: unknown, options: any, method: string) => string} */
export function format(number, locales, options, method) {
  const [conventions, given] = [conventionsOf(method, first(locales)), checked(method, options, OPTIONS)];
  const { pattern, symbol, power, usual } = styleOf(method, given, conventions);
  const { minimumFractionDigits: least = Math.min(usual[0], given.maximumFractionDigits ?? usual[0]) } = given;
  const { maximumFractionDigits: most = Math.max(least, usual[1]) } = given;
  if (!Number.isInteger(least) || !Number.isInteger(most) || least < 0 || most < least || most > 100) {
    throw new RangeError("the numbers of fraction digits must be integers from 0 to 100, the minimum first");
  }
  const { useGrouping, minimumIntegerDigits: width = 1, signDisplay = "auto" } = given;
  if (!Number.isInteger(width) || width < 1 || width > 21)
    throw new RangeError("minimumIntegerDigits must be from 1 to 21");
  if (![undefined, true, false].includes(useGrouping)) throw unsupported(method, `useGrouping: ${useGrouping}`);
  if (!SIGN_DISPLAYS.includes(signDisplay)) throw unsupported(method, `signDisplay: ${signDisplay}`);

  const filled = (/** @type {string} */ text, /** @type {boolean} */ isZero) => {
    const sign = signOf(number, isZero, signDisplay).replace("-", conventions.minus);
    // A letter never touches a digit.
    const gap = pattern.includes("¤#") && /^\d/.test(text) && /\P{S}$/u.test(symbol) ? "\u00a0" : "";
    return pattern.replace(/[-#¤]/g, (mark) => (mark === "-" ? sign : mark === "#" ? text : symbol + gap));
  };
  if (Number.isNaN(number)) return filled("NaN", true);
  if (number === Infinity || number === -Infinity) return filled("∞", false);
  const digits = String(scaled(number, most + power)).padStart(most + width, "0");
  const whole = digits.slice(0, digits.length - most);
  const fraction = digits.slice(whole.length).replace(/0+$/, "").padEnd(least, "0");
  const isGrouped = useGrouping ?? !(conventions.sparesThousands && whole.length === 4);
  const text = (isGrouped ? grouped(whole, conventions) : whole) + (fraction && conventions.point + fraction);
  return filled(text, !/[1-9]/.test(digits));
}

/** @type {(method: string, locale?: string) => Conventions} */
function conventionsOf(method, locale = "en") {
  const names = native.isUniform ? Object.keys(LOCALES) : ["en-US"];
  const found = names.find((name) => [name.toLowerCase(), name.slice(0, 2)].includes(locale.toLowerCase()));
  if (found === undefined) throw unsupported(method, `the locale ${locale}, only ${names.join(", ")},`);
  return LOCALES[found];
}

/**
 * `power` is that of ten by which a number is multiplied, and `usual` is its range of fraction digits.
 * @type {(method: string, given: any, conventions: Conventions) => { pattern: string, symbol: string, power: number, usual: number[] }}
 */
function styleOf(method, { style = "decimal", currency, currencyDisplay = "symbol" }, conventions) {
  if (style === "decimal") return { pattern: "-#", symbol: "", power: 0, usual: [0, 3] };
  if (style === "percent") return { pattern: conventions.percent, symbol: "", power: 2, usual: [0, 0] };
  if (style !== "currency") throw unsupported(method, `style: ${style}`);
  if (currencyDisplay !== "symbol" && currencyDisplay !== "code") {
    throw unsupported(method, `currencyDisplay: ${currencyDisplay}`);
  }
  if (currency === undefined) throw new TypeError("the style currency needs the option currency");
  if (!/^[a-z]{3}$/i.test(`${currency}`)) {
    throw new RangeError(`${currency} is not the code of a currency, such as USD`);
  }
  const code = `${currency}`.toUpperCase();
  const entry = `${conventions.symbols} ${SYMBOLS}`.split(/[ \n]+/).find((one) => one.startsWith(code));
  const symbol = (currencyDisplay === "symbol" && entry?.slice(4)) || code;
  const digits = Number(Object.keys(DIGITS).find((count) => DIGITS[count].includes(code)) ?? 2);
  return { pattern: conventions.money, symbol, power: 0, usual: [digits, digits] };
}

/** @type {(number: Numeric, isZero: boolean, display: string) => string} `isZero` is about the rounded number. */
function signOf(number, isZero, display) {
  if (display === "never" || (isZero && (display === "exceptZero" || display === "negative"))) return "";
  if (Number(number) < 0 || Object.is(number, -0)) return "-";
  return display === "always" || display === "exceptZero" ? "+" : "";
}

/**
 * Drops the sign, multiplies by 10 ** places and rounds. As in browsers, that applies to the decimal form: 1.0005 becomes 1.001.
 * @type {(number: Numeric, places: number) => bigint}
 */
function scaled(number, places) {
  const [mantissa, exponent = "0"] = `${number}`.replace(/^[+-]/, "").split(/e/i);
  const [whole, fraction = ""] = mantissa.split(".");
  const digits = whole + fraction;
  const shift = Number(exponent) - fraction.length + places;
  const unit = 10n ** BigInt(Math.abs(shift));
  return shift >= 0 ? BigInt(digits) * unit : (BigInt(digits) + unit / 2n) / unit;
}

/** @type {(whole: string, conventions: Conventions) => string} */
function grouped(whole, { group, hasLakhs }) {
  const size = hasLakhs ? 2 : 3;
  const groups = [whole.slice(-3)];
  for (let end = whole.length - 3; end > 0; end -= size) groups.unshift(whole.slice(Math.max(0, end - size), end));
  return groups.join(group);
}
