// The module "berth", which the modules of kinds import. It only builds data; "berth/runtime" runs the kinds.

import { adviseSchedule, noteRejection } from "berth/advice";
import { decimalSchema } from "berth/decimal";
import { define } from "berth/definition";
import { Mistake, Rejection, checkMembers, isStandard, members, native } from "berth/shared";
import { markCache } from "berth/strict";

export { decimal } from "berth/decimal";

export const kind = (definition) => define(definition);

export function reject(code, detail = code) {
  noteRejection();
  return new Rejection(code, detail);
}

export const cache = (value) => markCache(value);

export const nameOf = (principal) => (principal.includes(":") ? principal.slice(principal.indexOf(":") + 1) : null);

export function cron(schedule, ...ignored) {
  const text = String(schedule);
  adviseSchedule(ignored[0]);
  native.nextTime(text, 0);
  return { next: (now) => native.nextTime(text, now) };
}

export const allow = {
  run: (commands, ...who) => rule({ action: "run", commands, who: all(who) }),
  read: (...who) => rule({ action: "read", who: all(who) }),
  delete: (...who) => rule({ action: "delete", who: all(who) }),
  signal: (...who) => rule({ action: "signal", who: all(who) }),
};

/**
 * Gives a rule the method `shows`, which is no part of its JSON.
 * @type {(data: { action: string, who: unknown, commands?: unknown }) => object}
 */
function rule(data) {
  return Object.defineProperty(data, "shows", { value: (/** @type {any} */ added) => showing(data, added) });
}

/** @type {(data: { action: string }, added: any) => object} */
function showing(data, added) {
  if (data.action !== "read") throw new Mistake(`only allow.read can show more, and allow.${data.action} cannot`);
  checkMembers(added, members("state", "events"), "the argument of shows");
  const { state = [], events = [] } = added;
  for (const [member, names] of Object.entries({ state, events })) {
    if (!Array.isArray(names) || names.some((name) => typeof name !== "string")) {
      throw new Mistake(`${member} in shows must be an array of names`);
    }
  }
  return { ...data, shows: { state, events } };
}

function all(conditions) {
  // As in ["id", "anyone"].map(allow.read), which also passes an index and the array.
  const isMapped = typeof conditions[1] === "number" && Array.isArray(conditions[2]);
  return conditions.length > 1 && !isMapped ? { all: conditions.map(callers) } : callers(conditions[0]);
}

function callers(who) {
  const names = typeof who === "object" && who !== null ? Object.keys(who).sort().join() : "";
  if (who === "anyone" || who === "new" || who === "id") return who;
  if (names === "in") return { in: who.in };
  if (names === "claim,value") return { claim: [who.claim, who.value] };
  if (names === "claim,in") return { "claim-in": [who.claim, who.in] };
  throw new TypeError(
    'a rule applies to "anyone", "new", "id", { in: field }, { claim: name, value } or { claim: name, in: field }',
  );
}

/** The schemas that `t.optional` has made. */
const optional = new WeakSet();

const ofType = (type) => (options) => ({ type, ...options });

/**
 * Code that keeps the rules of release 0.3.0 lacks the function.
 * @type {(name: string, make: (...values: any[]) => object) => (...values: any[]) => object}
 */
function sinceRelease4(name, make) {
  if (native.isUniform) return make;
  return () => {
    throw new TypeError(`${name} is unknown`);
  };
}

function schema(value) {
  if (isStandard(value) || (typeof value === "object" && value !== null && !Array.isArray(value))) return value;
  const hint = typeof value === "function" ? "; call the function, as in t.string()" : "";
  throw new TypeError(`a schema must be an object${hint}`);
}

function nullable(inner) {
  // This form gives better messages, and clients' generators read it.
  const isPlain =
    !isStandard(inner) &&
    typeof schema(inner).type === "string" &&
    inner.type !== "null" &&
    !("enum" in inner || "const" in inner);
  const made = isPlain ? { ...inner, type: [inner.type, "null"] } : { anyOf: [inner, { type: "null" }] };
  if (optional.has(inner)) optional.add(made);
  return made;
}

function object(members, options) {
  const required = Object.keys(members).filter((name) => !optional.has(schema(members[name])));
  return { type: "object", properties: { ...members }, required, additionalProperties: false, ...options };
}

export const t = {
  string: ofType("string"),
  integer: ofType("integer"),
  number: ofType("number"),
  boolean: ofType("boolean"),
  null: ofType("null"),
  time: sinceRelease4("t.time", (options) => ({
    type: "string",
    format: "date-time",
    "x-berth-instant": true,
    ...options,
  })),
  decimal: sinceRelease4("t.decimal", (scale, options) => decimalSchema(scale, options ?? {})),
  ref(name, options) {
    if (typeof name !== "string") throw new TypeError('t.ref takes the name of a kind, as in t.ref("org.member")');
    return { type: "string", "x-berth-ref": name, ...options };
  },
  any: (options) => ({ ...options }),
  literal: (value, options) => ({ type: value === null ? "null" : typeof value, const: value, ...options }),
  enum: (values, options) => ({
    ...(values.every((value) => typeof value === "string") && { type: "string" }),
    enum: [...values],
    ...options,
  }),
  array: (item, options) => ({ type: "array", items: schema(item), ...options }),
  record: (value, options) => ({ type: "object", additionalProperties: schema(value), ...options }),
  union: (forms, options) => ({ anyOf: forms.map(schema), ...options }),
  object,
  nullable,
  optional(inner) {
    const made = isStandard(inner)
      ? { "~standard": inner["~standard"], original: inner.original ?? inner }
      : { ...schema(inner) };
    optional.add(made);
    return made;
  },
  outcome: (reply = {}) => t.union([object({ accepted: reply }), object({ rejected: t.string() })]),
  callResult: () =>
    t.union([
      object({
        response: object({
          status: t.integer(),
          body: t.any(),
          tooLarge: t.boolean(),
          headers: t.optional(t.record(t.string())),
          base64: t.optional(t.string()),
          repeated: t.optional(t.boolean()),
        }),
      }),
      t.literal("unsent"),
      object({
        unknown: object({
          lastStatus: nullable(t.integer()),
          lastBody: t.optional(t.any()),
          lastHeaders: t.optional(t.record(t.string())),
        }),
      }),
    ]),
};
