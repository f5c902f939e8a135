// The kind of loadtests/harness/programs/changes/names.rs as a script. The test generates release.js.
import { allow, kind, t } from "berth";
import { release } from "./release.js";

const NEW_NAMES = { best: "top", gift: "present", motto: "slogan", spent: "paid", reward: "credit", hi: "high" };

/** @type {(first: string) => string[]} The name that this release has for one of the first release, if any. */
const present = (first) => ({ first: [first], removed: [], retired: [] })[release] ?? [NEW_NAMES[first]];
/** @type {(first: string) => string[]} A script has no aliases, so its commands declare both names. */
const accepted = (first) => [...present(first), ...(release === "aliased" ? [first] : [])];
/** @type {(names: string[], value: unknown) => object} */
const each = (names, value) => Object.fromEntries(names.map((name) => [name, value]));
/** @type {(type: string, data: object) => object} */
const emit = (type, data) => ({ events: [{ type, data }] });
/** @type {(level: string | null) => string | null} */
const presentLevel = (level) => (level === "hi" ? (present("hi")[0] ?? null) : level);

const number = t.nullable(t.integer());
const amount = t.object({ value: number });
const levels = t.enum(["low", ...present("hi")]);
const commands = {
  ...each(["score", "give", "spend", ...accepted("reward")], amount),
  // Like an object of zod, it ignores unknown fields.
  describe: { type: "object", properties: each(accepted("motto"), { type: "integer", maximum: 999 }) },
  grade: t.object({ level: t.enum(["low", ...accepted("hi")]) }),
  pad: t.object({}),
};
const migration = {
  stateVersion: 1,
  migrate: ({ best, value, level }) => ({ ...each(present("best"), best), value, level: presentLevel(level) }),
};

for (const [name, retention] of Object.entries({ "script-kept": {}, "script-trimmed": { retention: { last: 6 } } })) {
  kind({
    name,
    state: t.object({ ...each(["value", ...present("best")], number), level: t.nullable(levels) }),
    initial: each(["value", "level", ...present("best")], null),
    commands,
    events: {
      ...each(["scored", "set", ...present("spent")], amount),
      given: t.object(each(present("gift"), number)),
      graded: t.object({ level: levels }),
      padded: t.object({ padding: t.string() }),
    },
    indexes: ["@updated", ...present("best")].map((field) => ({ on: [field] })),
    access: [allow.run(Object.keys(commands), "anyone"), allow.read("anyone")],
    shownState: ["value", "level", ...present("best")],
    shownEvents: ["scored", "given", "set", "graded", ...present("spent")],
    decide: {
      ...each(accepted("reward"), (_, body) => emit("set", body)),
      score: (_, body) => emit("scored", body),
      give: (_, { value }) => emit("given", each(present("gift"), value)),
      describe: (_, body) => emit("set", { value: body[accepted("motto").find((field) => field in body)] ?? null }),
      spend: (_, body) => emit(present("spent")[0], body),
      grade: (_, { level }) => emit("graded", { level: presentLevel(level) }),
      pad: () => ({ events: Array.from({ length: 24 }, () => ({ type: "padded", data: { padding: "x".repeat(200) } })) }),
    },
    evolve: {
      ...each(["set", "graded", ...present("spent")], (state, data) => ({ ...state, ...data })),
      scored: (state, { value }) => ({ ...state, ...each(present("best"), value) }),
      given: (state, data) => ({ ...state, value: data[present("gift")[0]] ?? null }),
      padded: (state) => state,
    },
    ...retention,
    ...(release === "first" ? {} : migration),
  });
}
