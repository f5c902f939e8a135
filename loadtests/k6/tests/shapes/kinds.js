// A kind with a command for each sort of schema for which a naive example is invalid.

import { kind, t } from "berth";

const set = (items, minItems) => ({ type: "array", items, minItems, uniqueItems: true });
const map = (more) => ({ type: "object", additionalProperties: { type: "integer" }, ...more });
const texts = ["date-time", "date", "time", "duration", "email", "hostname", "ipv4", "ipv6", "uri", "uuid"];

const SHAPES = {
  choices: set({ enum: ["a", "b", "c"] }, 2),
  texts: set({ type: "string", maxLength: 2 }, 3),
  flags: set({ type: "boolean" }, 2),
  numbers: set({ type: "integer", maximum: 0 }, 3),
  objects: set(t.object({ code: t.string({ pattern: "^[A-Z]{3}$" }) }), 2),
  formats: t.object(Object.fromEntries(texts.map((format) => [format, set({ type: "string", format }, 2)]))),
  empty: { type: "array", items: { type: "string" }, maxItems: 0 },
  pair: { type: "array", prefixItems: [{ type: "integer" }, { type: "string" }], items: false, minItems: 2 },
  price: t.decimal(2),
  due: t.nullable(t.time()),
  multiple: { type: "integer", minimum: 7, multipleOf: 5 },
  fraction: { type: "number", exclusiveMinimum: 0, exclusiveMaximum: 0.5 },
  negative: { type: "number", exclusiveMaximum: -2, multipleOf: 0.25 },
  long: { type: "string", pattern: "^[a-z]+$", minLength: 150 },
  short: { type: "string", pattern: "^[A-F]+-\\d+$", maxLength: 90 },
  keys: map({ propertyNames: { pattern: "^[A-Z]{2}$" }, minProperties: 4 }),
  listed: map({ propertyNames: { enum: ["x", "y"] }, maxProperties: 1 }),
  either: { anyOf: [{ type: "null" }, set({ enum: [1, 2] }, 2)] },
};
const each = (make) => Object.fromEntries(Object.entries(SHAPES).map(([name, shape]) => [name, make(shape)]));

kind({
  name: "shape",
  state: t.integer(),
  initial: 0,
  commands: each((value) => t.object({ value })),
  events: {},
  decide: each(() => () => ({})),
  evolve: {},
});
