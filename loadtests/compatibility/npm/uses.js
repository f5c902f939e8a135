// A small use of each package. Node.js and a kind must give the same results. Each gets a large state, which in a kind is a draft.

import { TZDate, tz } from "@date-fns/tz";
import { Temporal } from "@js-temporal/polyfill";
import { createId, isCuid } from "@paralleldrive/cuid2";
import { type } from "arktype";
import { Chess } from "chess.js";
import { addDays, addMonths, differenceInBusinessDays, format, formatDistance, startOfDay } from "date-fns";
import { formatInTimeZone, fromZonedTime } from "date-fns-tz";
import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";
import Decimal from "decimal.js";
import { allocate, dinero, toSnapshot } from "dinero.js";
import * as Effect from "effect/Effect";
import { produce } from "immer";
import { cloneDeep, groupBy, isEqual, mapValues, merge, orderBy, sumBy } from "lodash-es";
import { DateTime, Duration } from "luxon";
import { customAlphabet, nanoid } from "nanoid";
import * as rrule from "rrule";
import { Temporal as SmallTemporal } from "temporal-polyfill";
import * as uuid from "uuid";
import * as v from "valibot";
import * as Y from "yjs";
import * as z from "zod";
import { prices, sortings, spellings } from "./built-ins.js";

// Node.js takes its build for CommonJS.
const { RRule } = /** @type {typeof rrule} */ (Reflect.get(rrule, "default") ?? rrule);

dayjs.extend(utc);
dayjs.extend(timezone);

export const initial = {
  items: Array.from({ length: 300 }, (_, id) => ({
    id,
    group: `group ${id % 7}`,
    size: { width: id % 13, height: 2 },
  })),
};

const ZONES = ["America/New_York", "Europe/Berlin", "Asia/Kolkata", "Australia/Lord_Howe", "Pacific/Apia", "UTC"];
/** Around changes of the clocks, at a midnight, and beyond the last listed change. */
const TIMES = [
  "2026-03-08T06:59:59Z",
  "2026-03-28T01:30:00Z",
  "2026-11-01T05:30:00Z",
  "2026-07-01T04:00:00Z",
  "2090-07-01T12:00:00Z",
];
const BODIES = [
  { email: "ann@example.com", url: "https://bücher.example/a b" },
  { email: "ann", url: "example.com" },
];

/** @type {(use: (time: number, zone: string) => unknown) => unknown[]} */
const everywhere = (use) => ZONES.flatMap((zone) => TIMES.map((time) => use(Date.parse(time), zone)));
/** @type {(schema: any) => unknown[]} */
const verdicts = (schema) =>
  BODIES.map((body) => schema["~standard"].validate(body)).map(({ value, issues }) =>
    issues ? [...issues].map(({ message }) => message) : value,
  );

/** @type {Record<string, (state: typeof initial) => unknown>} */
export const uses = {
  zod: () => verdicts(z.object({ email: z.email(), url: z.url(), code: z.base64().prefault("aGk=") })),
  valibot: () => verdicts(v.object({ email: v.pipe(v.string(), v.email()), url: v.pipe(v.string(), v.url()) })),
  arktype: () => verdicts(type({ email: "string.email", url: "string.url", count: "number = 1" })),
  "date-fns": () => [
    formatDistance(0, 9e9),
    differenceInBusinessDays(new Date(2026, 5, 1), addMonths(new Date(2026, 0, 31), 1)),
    everywhere((time, zone) => [
      format(addDays(new TZDate(time, zone), 1), "PPPP pp xxx"),
      startOfDay(time, { in: tz(zone) }).getTime(),
    ]),
  ],
  "date-fns-tz": () =>
    everywhere((time, zone) => [
      formatInTimeZone(time, zone, "PP HH:mm zzz"),
      +fromZonedTime("2026-03-29 02:30", zone),
    ]),
  dayjs: () =>
    everywhere((time, zone) => [dayjs(time).tz(zone).startOf("day").format(), +dayjs.tz("2026-11-01 01:30", zone)]),
  luxon: () => [
    Duration.fromObject({ minutes: 135 }).toFormat("hh:mm"),
    ["en-US", "en-GB"].map((locale) =>
      DateTime.fromMillis(18e11, { locale }).startOf("week", { useLocaleWeeks: true }),
    ),
    everywhere((time, zone) => {
      const local = DateTime.fromMillis(time, { zone }).plus({ days: 1 });
      return [local.toISO(), local.toFormat("cccc, LLL d, t ZZZZ"), local.toLocaleString(DateTime.DATETIME_FULL)];
    }),
  ],
  temporal: () =>
    everywhere((time, zone) => Temporal.Instant.fromEpochMilliseconds(time).toZonedDateTimeISO(zone).add({ days: 1 })),
  "small-temporal": () =>
    everywhere((time, zone) => SmallTemporal.Instant.fromEpochMilliseconds(time).toZonedDateTimeISO(zone)),
  rrule: () =>
    everywhere((time, tzid) => new RRule({ freq: RRule.WEEKLY, count: 2, tzid, dtstart: new Date(time) }).all()),
  // These read the clock, and also run in `evolve`.
  zones: () =>
    everywhere((time, zone) => [
      format(new TZDate(time, zone), "yyyy-MM-dd HH:mm"),
      DateTime.fromMillis(time, { zone }).startOf("day"),
      [dayjs.tz("2027-03-28T09:00", zone), DateTime.fromISO("2027-03-28T09:00", { zone })].map(Number),
    ]),
  decimal: () => [new Decimal("0.1").plus("0.2"), new Decimal(2).sqrt(), new Decimal("19.995").toFixed(2)].map(String),
  dinero: () =>
    allocate(dinero({ amount: 1000, currency: { code: "USD", base: 10, exponent: 2 } }), [1, 1, 1]).map(toSnapshot),
  // Beyond about 2,000 steps, it schedules the rest with a promise.
  effect: () => Effect.runSync(Effect.forEach(Array(5000).fill(1), (count) => Effect.sync(() => count))).length,
  cuid: () => [isCuid(createId()), createId() === createId()],
  prices,
  sortings,
  spellings,
  immer: (state) =>
    produce(state, ({ items }) => {
      items[250].size.width = -1;
      items.splice(3, 240);
    }),
  lodash: (state) => [
    mapValues(groupBy(state.items, "group"), (items) => sumBy(items, "size.width")),
    orderBy(state.items, ["size.width", "id"], ["desc", "asc"]).slice(0, 3),
    isEqual(cloneDeep(state), initial),
    merge(structuredClone(state), { items: [{ size: { depth: 1 } }] }).items[0],
  ],
  nanoid: () => [/^[\w-]{21}$/.test(nanoid()), nanoid() === nanoid(), /^[ab]{30}$/.test(customAlphabet("ab", 30)())],
  uuid: () => [
    [uuid.v4(), uuid.v7({ msecs: 1 })].map(uuid.version),
    uuid.v4() === uuid.v4(),
    uuid.v5("é", uuid.v5.URL),
  ],
  yjs() {
    const [one, other] = [new Y.Doc(), new Y.Doc()];
    one.getText("text").insert(0, "hello 😀");
    const stored = btoa(String.fromCharCode(...Y.encodeStateAsUpdate(one)));
    Y.applyUpdate(
      other,
      Uint8Array.from(atob(stored), (sign) => sign.charCodeAt(0)),
    );
    other.getText("text").insert(5, ", wörld");
    Y.applyUpdate(one, Y.encodeStateAsUpdate(other));
    return [one.getText("text").toString(), one.clientID === other.clientID];
  },
  chess() {
    const game = new Chess();
    for (const move of ["f3", "e5", "g4", "Qh4#"]) game.move(move);
    return [game.fen(), game.isCheckmate(), game.history(), new Chess().moves()];
  },
};
