// The module "berth/dates": formats dates as en-US, or as "berth/regions" says, in any time zone. The zones are part of the program, so all nodes agree.

import { first, unsupported } from "berth/locale";
import { styleOf } from "berth/regions";
import { native } from "berth/shared";

/**
 * @typedef {{ type: string, value: string }} Part
 * @typedef {Record<string, any>} Options
 */

const [NUMBERS, WORDS] = [
  ["numeric", "2-digit"],
  ["long", "short", "narrow"],
];
const STYLES = ["full", "long", "medium", "short"];
/** The values that each option may have. */
const CHOICES = {
  calendar: ["gregory"],
  numberingSystem: ["latn"],
  hourCycle: ["h11", "h12", "h23", "h24"],
  weekday: WORDS,
  era: WORDS,
  year: NUMBERS,
  month: [...NUMBERS, ...WORDS],
  day: NUMBERS,
  dayPeriod: [],
  hour: NUMBERS,
  minute: NUMBERS,
  second: NUMBERS,
  fractionalSecondDigits: [1, 2, 3],
  timeZoneName: ["short", "long", "shortOffset", "longOffset"],
  dateStyle: STYLES,
  timeStyle: STYLES,
};
const [OF_DATES, OF_TIMES] = [
  ["weekday", "year", "month", "day"],
  ["hour", "minute", "second", "fractionalSecondDigits"],
];
const DATE = { year: "numeric", month: "numeric", day: "numeric" };
const TIME = { hour: "numeric", minute: "numeric", second: "numeric" };
const DATE_STYLES = {
  full: { ...DATE, month: "long", weekday: "long" },
  long: { ...DATE, month: "long" },
  medium: { ...DATE, month: "short" },
  short: { ...DATE, year: "2-digit" },
};
const TIME_STYLES = {
  full: { ...TIME, timeZoneName: "long" },
  long: { ...TIME, timeZoneName: "short" },
  medium: TIME,
  short: { ...TIME, second: undefined },
};
const MONTHS = "January February March April May June July August September October November December".split(" ");
const WEEKDAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
/** The abbreviations that en-US uses, with their hours. Other zones have the same letters, such as China's CST. */
const HOURS = { AST: -4, ADT: -3, EST: -5, EDT: -4, CST: -6, CDT: -5, MST: -7, MDT: -6, PST: -8, PDT: -7 };
Object.assign(HOURS, { AKST: -9, AKDT: -8, HST: -10, GMT: 0 });
const UTC = /^(Etc\/)?(UTC|UCT|GMT|Universal|Zulu)$/i;

/**
 * `shown` says what is shown if the options name nothing: as in `DateTimeFormat`, or the methods of `Date`.
 * @type {(method: string, locales: unknown, given: Options, shown: "any" | "date" | "time" | "all") => Record<string, Function>}
 */
export function formatter(method, locales, given, shown) {
  const tag = first(locales) ?? "en-US";
  const [, locale = tag, cycle] = (native.isUniform && /^(en(?:-US)?)-u-hc-(h11|h12|h23|h24)$/.exec(tag)) || [];
  const style = /^en(-US)?$/i.test(locale) ? null : styleOf(method, locale);
  /** @type {Options} */
  const asked = {};
  for (const [name, choices] of /** @type {[string, unknown[]][]} */ (Object.entries(CHOICES))) {
    if (given[name] === undefined) continue;
    // A polyfill of Temporal learns offsets in this way. It reads only the parts, whose order differs between versions of Node.js.
    if (native.isUniform && name === "calendar" && given.calendar === "iso8601" && given.era) continue;
    if (!choices.includes(given[name])) throw unsupported(method, `${name}: ${given[name]}`);
    asked[name] = given[name];
  }
  const [zone, options] = [zoneOf(given.timeZone), fieldsOf(method, asked, shown)];
  options.hourCycle =
    given.hour12 === undefined ? (asked.hourCycle ?? cycle ?? style?.hourCycle ?? "h12") : given.hour12 ? "h12" : "h23";
  if (options.timeZoneName === "long" && zone.name !== "UTC") throw unsupported(method, "the long names of time zones");
  const layout = style === null ? layoutOf(method, options) : style.layoutOf(options, asked);
  const formatToParts = (/** @type {Date | number} */ date = Date.now()) => {
    const time = new Date(Number(date)).getTime();
    if (Number.isNaN(time)) throw new RangeError("Invalid time value");
    const values = valuesOf(time, zone, options);
    if (style !== null) Object.assign(values, style.valuesOf(values, new Date(time + zone.at(time)[0] * 1000)));
    return layout.map((type) => (type in values ? { type, value: values[type] } : { type: "literal", value: type }));
  };
  const { hourCycle, ...fields } = options;
  const resolved = {
    locale: cycle ? tag : "en-US",
    calendar: "gregory",
    numberingSystem: "latn",
    timeZone: zone.name,
    ...style?.resolved,
  };
  const clock = options.hour && { hourCycle, hour12: hourCycle < "h2" };
  return {
    formatToParts,
    format: (/** @type {Date | number} */ date) => formatToParts(date).reduce((text, part) => text + part.value, ""),
    resolvedOptions: () => ({ ...resolved, ...clock, ...(asked.dateStyle || asked.timeStyle ? asked : fields) }),
  };
}

/** @type {(given?: unknown) => { name: string, at: (time: number) => [offset: number, abbreviation: string] }} */
function zoneOf(given = "UTC") {
  const name = `${given}`;
  if (UTC.test(name)) return { name: "UTC", at: () => [0, "UTC"] };
  const [, sign, hours, minutes = "00"] = /^([+-])([01]\d|2[0-3])(?::?([0-5]\d))?$/.exec(name) ?? [];
  if (sign) return { name: `${sign}${hours}:${minutes}`, at: () => [+`${sign}60` * (+hours * 60 + +minutes), ""] };
  const known = native.zoneName(name.toWellFormed());
  if (known === undefined) throw new RangeError(`Invalid time zone specified: ${name}`);
  return { name: known, at: (time) => native.zoneAt(known, Math.floor(time / 1000)) };
}

/** @type {(method: string, asked: Options, shown: string) => Options} */
function fieldsOf(method, asked, shown) {
  const has = (/** @type {string[]} */ names) => names.some((name) => name in asked);
  if (has(["dateStyle", "timeStyle"])) {
    const other = { date: ["timeStyle"], time: ["dateStyle"] }[shown] ?? [];
    if (has([...OF_DATES, ...OF_TIMES, "era", "timeZoneName", ...other])) {
      throw new TypeError(`${method} cannot combine dateStyle or timeStyle with these options`);
    }
    return { ...DATE_STYLES[asked.dateStyle], ...TIME_STYLES[asked.timeStyle] };
  }
  if (has({ date: OF_DATES, time: OF_TIMES }[shown] ?? [...OF_DATES, ...OF_TIMES])) return { ...asked };
  return { ...(shown !== "time" && DATE), ...((shown === "time" || shown === "all") && TIME), ...asked };
}

/**
 * The types of the parts, and the texts between them.
 * @type {(method: string, options: Options) => string[]}
 */
function layoutOf(method, options) {
  const { weekday, era, year, month, day, hour, minute, second, fractionalSecondDigits: fraction } = options;
  const hasGap = (weekday && (year || month) && !day) || (year && day && !month) || (era && !year);
  if (hasGap || (hour && second && !minute) || (fraction && !(minute && second))) {
    throw unsupported(method, "this combination of fields");
  }
  /** @type {(between: string, ...parts: any[]) => string[]} */
  const join = (between, ...parts) =>
    parts.filter((it) => it?.length).flatMap((it, at) => [at ? between : [], it].flat());
  const [m, d, y] = [month && "month", day && "day", join(" ", year && "year", era && "era")];
  let date = WORDS.includes(month) ? join(day ? ", " : " ", join(" ", m, d), y) : join("/", m, d, y);
  date = month ? join(", ", weekday && "weekday", date) : join(" ", date, weekday && "weekday");
  const seconds = join(".", second && "second", fraction && "fractionalSecond");
  const period = hour && options.hourCycle < "h2" && "dayPeriod";
  const clock = join(":", hour && "hour", minute && "minute", seconds);
  const time = join(" ", clock, period, options.timeZoneName && "timeZoneName");
  const isBrief = weekday && !day && hour && (minute || period) && !fraction && !options.timeZoneName;
  return join(month === "long" ? " at " : isBrief ? " " : ", ", date, time);
}

/** @type {(time: number, zone: ReturnType<typeof zoneOf>, options: Options) => Record<string, string>} */
function valuesOf(time, zone, options) {
  const [offset, abbreviation] = zone.at(time);
  const local = new Date(time + offset * 1000);
  const [year, month, hour] = [local.getUTCFullYear(), local.getUTCMonth(), local.getUTCHours()];
  const eras = year > 0 ? ["Anno Domini", "AD", "A"] : ["Before Christ", "BC", "B"];
  const hours = { h11: hour % 12, h12: hour % 12 || 12, h23: hour, h24: hour || 24 }[options.hourCycle];
  return {
    weekday: word(WEEKDAYS[local.getUTCDay()], options.weekday),
    era: eras[WORDS.indexOf(options.era)],
    // There is no year 0 in the calendar.
    year: digits(year > 0 ? year : 1 - year, options.year === "2-digit"),
    month: WORDS.includes(options.month)
      ? word(MONTHS[month], options.month)
      : digits(month + 1, options.month === "2-digit"),
    day: digits(local.getUTCDate(), options.day === "2-digit"),
    hour: digits(hours, options.hour === "2-digit" || options.hourCycle > "h2"),
    minute: digits(local.getUTCMinutes(), options.hour || options.second),
    second: digits(local.getUTCSeconds(), options.minute),
    fractionalSecond: `${local.getUTCMilliseconds()}`.padStart(3, "0").slice(0, options.fractionalSecondDigits),
    dayPeriod: hour < 12 ? "AM" : "PM",
    timeZoneName: options.timeZoneName && nameOfZone(offset, abbreviation, options.timeZoneName),
  };
}

/** @type {(number: number, hasTwo: unknown) => string} */
const digits = (number, hasTwo) => (hasTwo ? `${number}`.padStart(2, "0").slice(-2) : `${number}`);
/** @type {(long: string, style: string) => string} */
const word = (long, style) => (style === "long" ? long : long.slice(0, style === "short" ? 3 : 1));

/** @type {(offset: number, abbreviation: string, style: string) => string} */
function nameOfZone(offset, abbreviation, style) {
  if (style === "long") return "Coordinated Universal Time";
  if (style === "short" && (abbreviation === "UTC" || HOURS[abbreviation] === offset / 3600)) return abbreviation;
  const [isLong, size] = [style === "longOffset", Math.abs(offset)];
  const [minutes, seconds] = [Math.floor(size / 60) % 60, size % 60];
  const rest = seconds > 0 ? [minutes, seconds] : minutes > 0 || isLong ? [minutes] : [];
  const parts = [digits(Math.floor(size / 3600), isLong), ...rest.map((part) => digits(part, true))];
  return `GMT${offset < 0 ? "-" : "+"}${parts.join(":")}`;
}
