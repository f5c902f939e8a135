// The module "berth/spellings": reads a date in any spelling that Node.js accepts, and refuses the others. The standard defines only
// that of ISO 8601, and QuickJS misreads some common ones, such as the timestamps of PostgreSQL. A time without a zone is in UTC.

/**
 * @typedef {object} Fields
 * @property {number[]} date Up to three numbers, in the order of the text.
 * @property {number} [month] From a name.
 * @property {number[]} time The hour, minute, second and millisecond, as far as they were read.
 * @property {number} [halfDay] 0 after AM, and 12 after PM.
 * @property {{ sign: number, hours: number, minutes?: number }} [zone]
 * @property {boolean} hasDigits Until the first number, unknown words and signs are skipped.
 */

/** The part of ISO 8601 that a text begins with. A looser spelling may follow it. */
const ISO_DATE = /^(\d{4}|[+-]\d{6})(?!\d)(?:-(?:(0[1-9]|1[0-2])(?!\d)(?:-(?:(0[1-9]|[12]\d|3[01])(?!\d))?)?)?)?/;
const ISO_TIME = /^T(\d\d):([0-5]\d)(?::([0-5]\d)(?:\.(\d+))?)?(?:Z|([+-])([01]\d|2[0-3]):?([0-5]\d))?$/i;
/** A number, a word, or any other character. */
const TOKENS = /\d+|(?:(?!\s)[A-\uffff]|[\u2028\u2029])+|[^]/g;
const MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec".split(" ");
const ZONES = new Map(Object.entries({ z: 0, ut: 0, utc: 0, gmt: 0, edt: -4, est: -5, cdt: -5, cst: -6 }));
for (const [name, hours] of Object.entries({ mdt: -6, mst: -7, pdt: -7, pst: -8 })) ZONES.set(name, hours);
/** The highest value of each number of a time. */
const TIME_MAX = [23, 59, 59, 999];
const DAY_MILLIS = 86_400_000;

const isNumber = (token = "") => token[0] >= "0" && token[0] <= "9";
const isWord = (token = "") => token >= "A" && !/^[^\S\u2028\u2029]$/.test(token);
const isSign = (token = "") => token === "+" || token === "-";
const isDay = (/** @type {number} */ number) => number >= 1 && number <= 31;
/** Only nine digits count, after the leading zeros. */
const valueOf = (/** @type {string} */ digits) => Number(digits.replace(/^0+/, "").slice(0, 9));
const millisOf = (/** @type {string} */ digits) =>
  Math.floor((valueOf(digits) * 1000) / 10 ** Math.min(digits.length, 9));

/** @type {(text: string) => number} Returns milliseconds since 1970, or NaN. */
export function parseDate(text) {
  [text] = text.split("\0", 1);
  const [head = "", ...numbers] = ISO_DATE.exec(text) ?? [];
  const rest = text.slice(head.length);
  // There is no year -0. Its digits are dropped, but its sign is not.
  if (head.startsWith("-000000")) return parseLoosely([], `- ${text.slice(7)}`);
  const date = numbers.filter((digits) => digits !== undefined).map(Number);
  const isWhole = head !== "" && !head.endsWith("-");
  if (!isWhole || (rest !== "" && rest.match(TOKENS)?.[0].toUpperCase() !== "T")) return parseLoosely(date, rest);
  const [year, month = 1, day = 1] = date;
  if (rest === "") return timeOf(year, month, day, [], 0);
  const [found, hour, minute, second = "0", fraction = "0", sign = "+", hours = "0", minutes = "0"] =
    ISO_TIME.exec(rest) ?? [];
  if (found === undefined || (hour === "24" && valueOf(fraction) > 0)) return NaN;
  const offset = Number(`${sign}60`) * (+hours * 60 + +minutes);
  return timeOf(year, month, day, [+hour, +minute, +second, millisOf(fraction)], offset);
}

/** @type {(date: number[], text: string) => number} `date` has the numbers before the text. */
function parseLoosely(date, text) {
  /** @type {Fields} */
  const fields = { date, time: [], hasDigits: date.length > 0 };
  const tokens = withoutComments(text.match(TOKENS) ?? []).toReversed();
  for (let token; (token = tokens.pop()) !== undefined;) {
    const read = isNumber(token) ? readNumber : isWord(token) ? readWord : readSign;
    if (!read(fields, token, tokens)) return NaN;
  }
  const { time, halfDay, month: named, zone = { sign: 1, hours: 0 } } = fields;
  if (date.length === 0 || (halfDay !== undefined && time[0] > 12)) return NaN;
  if (halfDay !== undefined) time[0] = (time[0] % 12) + halfDay;
  const [first, second = 1, third = 1] = date;
  let [year, month, day] = isDay(first) ? [third, first, second] : [first, second, third];
  if (named !== undefined) [year, month, day] = isDay(first) ? [second, named, first] : [first, named, second];
  if (year >= 0 && year < 100) year += year < 50 ? 2000 : 1900;
  const offset = (zone.hours * 3600 + (zone.minutes ?? 0) * 60) % 2 ** 32;
  return offset < 2 ** 31 ? timeOf(year, month, day, time, zone.sign * offset) : NaN;
}

/** @type {(tokens: string[]) => string[]} Leaves only the opening one of each pair of parentheses. */
function withoutComments(tokens) {
  let depth = 0;
  return tokens.filter((token) => {
    const isOutside = depth === 0;
    if (token === "(") depth++;
    else if (token === ")" && !isOutside) depth--;
    return isOutside;
  });
}

/** @type {(tokens: string[], sign: string) => boolean} */
const skip = (tokens, sign) => tokens.at(-1) === sign && tokens.pop() === sign;

/**
 * These functions read a token, and may take the following ones from the end of `tokens`. They return false if the text is no date.
 * @typedef {(fields: Fields, token: string, tokens: string[]) => boolean} Reader
 */

/** @type {Reader} */
function readNumber(fields, token, tokens) {
  const { date, time, zone } = fields;
  const number = valueOf(token);
  fields.hasDigits = true;
  if (skip(tokens, ":")) {
    if (skip(tokens, ":")) return time.push(number, 0) === 2;
    skip(tokens, ".");
    return time.push(number) <= TIME_MAX.length;
  }
  const continuesTime = time.length > 0 && number <= TIME_MAX[time.length];
  if (skip(tokens, ".") && continuesTime) {
    const fraction = tokens.pop() ?? "";
    return isNumber(fraction) && endTime(time, number, millisOf(fraction));
  }
  if (zone !== undefined && zone.minutes === undefined && number <= 59) {
    zone.minutes = number;
    return true;
  }
  if (continuesTime) return endTime(time, number) && /^(?![\u2028\u2029])[\sz+-]?$/i.test(tokens.at(-1) ?? "");
  skip(tokens, "-");
  return date.push(number) <= 3;
}

/** @type {(time: number[], ...numbers: number[]) => true} Adds the last numbers of a time. */
function endTime(time, ...numbers) {
  time.push(...numbers, 0, 0);
  time.length = TIME_MAX.length;
  return true;
}

/** @type {Reader} */
function readWord(fields, token, tokens) {
  const word = token.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  const [month, hours] = [MONTHS.indexOf(word.slice(0, 3)) + 1, ZONES.get(word)];
  if ((word === "am" || word === "pm") && fields.time.length > 0) {
    fields.halfDay = word === "am" ? 0 : 12;
  } else if (month > 0) {
    fields.month = month;
    skip(tokens, "-");
  } else if (hours !== undefined && fields.hasDigits) {
    fields.zone = { sign: hours < 0 ? -1 : 1, hours: Math.abs(hours), minutes: 0 };
  } else {
    return !fields.hasDigits && !isNumber(tokens.at(-1));
  }
  return true;
}

/** @type {Reader} After a time or after "GMT", a sign begins an offset. */
function readSign(fields, token, tokens) {
  const mayHaveOffset = fields.time.length > 0 || (fields.zone?.hours === 0 && fields.zone.minutes === 0);
  if (!isSign(token) || !mayHaveOffset) return !(fields.hasDigits && (isSign(token) || token === ")"));
  const digits = isNumber(tokens.at(-1)) ? `${tokens.pop()}` : "";
  const [sign, number] = [token === "-" ? -1 : 1, valueOf(digits)];
  if (tokens.at(-1) === ":") fields.zone = { sign, hours: number };
  else if (digits.length <= 2) fields.zone = { sign, hours: number, minutes: 0 };
  else fields.zone = { sign, hours: Math.floor(number / 100), minutes: number % 100 };
  return tokens.at(-1) === ":" || (digits !== "" && digits.length <= 4);
}

/** @type {(year: number, month: number, day: number, time: number[], offsetSeconds: number) => number} */
function timeOf(year, month, day, time, offsetSeconds) {
  const [hour = 0, minute = 0, second = 0, milli = 0] = time;
  const isEndOfDay = hour === 24 && minute + second + milli === 0;
  const fits = isEndOfDay || time.every((number, place) => number <= TIME_MAX[place]);
  if (!fits || month < 1 || month > 12 || !isDay(day)) return NaN;
  // The calendar repeats every 400 years. `Date.UTC` would misread a year below 100, and refuse a day that the offset brings in range.
  const cycles = Math.floor(year / 400) - 5;
  const local =
    Date.UTC(year - cycles * 400, month - 1, day, hour, minute, second, milli) + cycles * 146_097 * DAY_MILLIS;
  return new Date(local - offsetSeconds * 1000).getTime();
}
