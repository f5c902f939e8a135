// The module "berth/refinements": checks events, replies and states against the parts of libraries' schemas that Rust cannot check:
// refinements, patterns, formats, `multipleOf` and the least length of a text. node/entity/src/script/libraries.rs is the other side.
//
// Those values have a schema's output type, but a library checks its input type. So this walks the schemas of zod itself, and leaves
// out what a transformation takes. It visits only the parts that have such a check, and of a large state only those that have changed.

import { differences } from "berth/drafts";
import { Mistake, isStandard, lookupIn, stringify } from "berth/shared";

/**
 * @typedef {[pointer: string, detail: string]} Issue
 * @typedef {{ path?: Iterable<any>, message?: string }} Found
 *
 * @typedef {object} Parts The meaning of one schema.
 * @property {(value: any) => Iterable<Found>} [own] Its own check, if Rust lacks that.
 * @property {boolean} [transforms]
 * @property {any[]} [same] Further schemas of the same value.
 * @property {any[]} [forms] Those of a union.
 * @property {(value: any) => any} [formOf] Finds the one form of a union that can apply.
 * @property {boolean} [allowsNull]
 * @property {Record<string, any>} [members] By name or index.
 * @property {any} [rest] That of all other members.
 * @property {any} [keys]
 */

/** The checks of zod that JSON Schema has exactly, or that refuse nothing. */
const EXACT = ["greater_than", "less_than", "number_format", "max_length", "overwrite", "describe", "meta"];
const EXACT_FOR_ARRAYS = [...EXACT, "min_length", "length_equals"];
/** These libraries refuse to write a refinement as JSON Schema. */
const EXPLICIT = ["valibot", "arktype"];

/** @type {Map<any, Parts>} */
const knownParts = new Map();
/** @type {Map<any, { isRefined: boolean, transforms: boolean }>} What each schema has anywhere in it. */
const knownTraits = new Map();
const knownTraitsOf = lookupIn(knownTraits);

/** @type {(schema: any) => any} The member in which zod describes a schema or a check to other libraries. */
const zodOf = ({ _zod: zod }) => zod;

/** @type {(schema: any) => boolean} True if there is anything to check. */
export const isRefined = (schema) => (knownTraitsOf(schema) ?? traitsOf(schema)).isRefined;

/**
 * `other` is the same state at the other end of a command. The parts that both have may then be left out, and if so, they also are
 * when the two change places. So the difference between the two numbers of issues is always that of the whole states.
 * @type {(schema: any, value: unknown, other?: unknown) => Issue[]}
 */
export function issuesOf(schema, value, other) {
  /** @type {Issue[]} */
  const issues = [];
  visit(issues, schema, value, "", other);
  return issues;
}

/** @type {(issues: Issue[], schema: any, value: any, pointer: string, other?: any) => void} */
function visit(issues, schema, value, pointer, other) {
  if (value === undefined || !isRefined(schema)) return;
  const parts = partsOf(schema);
  const { own, same = [], forms, formOf, allowsNull } = parts;
  if (value !== null || !allowsNull) for (const inner of same) visit(issues, inner, value, pointer, other);
  const form = formOf?.(value);
  if (form !== undefined) visit(issues, form, value, pointer, formOf?.(other) === form ? other : undefined);
  else if (forms !== undefined) note(issues, issuesOfUnion(schema, forms, value), pointer);
  if (typeof value === "object" && value !== null && (parts.members ?? parts.rest ?? parts.keys) !== undefined) {
    visitMembers(issues, parts, value, pointer, other);
  }
  if (own !== undefined) note(issues, own(value), pointer);
}

/** @type {(issues: Issue[], parts: Parts, value: any, pointer: string, other: any) => void} */
function visitMembers(issues, { members = {}, rest, keys }, value, pointer, other) {
  // An item that moves within a tuple gets another schema, so only items with the same index are compared.
  const isTuple = Array.isArray(value) && Object.hasOwn(members, 0);
  const changed = other === undefined || isTuple ? undefined : differences(value, other);
  const schemaOf = (/** @type {string} */ key) => (Object.hasOwn(members, key) ? members[key] : rest);
  if (changed !== undefined) {
    for (const [key, member, counterpart] of changed) {
      visit(issues, keys, key, below(pointer, key));
      visit(issues, schemaOf(key), member, below(pointer, key), counterpart);
    }
    return;
  }
  for (const key of Object.keys(isRefined(rest) || isRefined(keys) ? value : members)) {
    const inner = schemaOf(key);
    if (!(isRefined(inner) || isRefined(keys)) || !Object.hasOwn(value, key)) continue;
    visit(issues, keys, key, below(pointer, key));
    visit(issues, inner, value[key], below(pointer, key), isTuple && Array.isArray(other) ? other[+key] : undefined);
  }
}

/** @type {(schema: any, forms: any[], value: unknown) => Iterable<Found>} Only a library can tell which form a value has. */
function issuesOfUnion(schema, forms, value) {
  if (traitsOf(schema).transforms) return [];
  if (isStandard(schema)) return validate(schema.original ?? schema, value);
  const all = forms.map((form) => [...validate(form, value)]);
  return all.reduce((fewest, own) => (own.length < fewest.length ? own : fewest));
}

/** @type {(issues: Issue[], found: Iterable<Found>, pointer: string) => void} */
function note(issues, found, pointer) {
  for (const { path = [], message } of found) {
    issues.push([[...path].reduce((at, step) => below(at, step?.key ?? step), pointer), `${message}`]);
  }
}

/** @type {(pointer: string, step: unknown) => string} */
const below = (pointer, step) => `${pointer}/${String(step).replaceAll("~", "~0").replaceAll("/", "~1")}`;

/** @type {<Result>(result: Result) => Result} */
function settled(result) {
  if (!(result instanceof Promise)) return result;
  throw new Mistake("a function in a schema is asynchronous, or has thrown an exception");
}

/** @type {(schema: any, value: unknown) => Iterable<Found>} */
const validate = (schema, value) => settled(schema["~standard"].validate(value)).issues ?? [];

/** @type {(schema: any) => { isRefined: boolean, transforms: boolean }} */
function traitsOf(schema) {
  let traits = knownTraitsOf(schema);
  if (traits !== undefined) return traits;
  traits = { isRefined: false, transforms: false };
  const all = new Set([schema]);
  for (const one of all) {
    const { own, transforms = false, same = [], forms = [], members = {}, rest, keys } = partsOf(one);
    traits.isRefined ||= own !== undefined;
    traits.transforms ||= transforms;
    for (const inner of [...same, ...forms, ...Object.values(members), rest, keys]) all.add(inner);
  }
  knownTraits.set(schema, traits);
  return traits;
}

/** @type {(schema: any) => Parts} */
function partsOf(schema) {
  if (Object(schema) !== schema) return {};
  let parts = knownParts.get(schema);
  if (parts !== undefined) return parts;
  const given = isStandard(schema) ? (schema.original ?? schema) : undefined;
  parts = given === undefined ? partsOfPlain(schema) : zodOf(given)?.def ? partsOfZod(given) : partsOfOther(given);
  knownParts.set(schema, parts);
  return parts;
}

/** @type {(schema: any) => Parts} A schema of `t`, which may contain those of libraries. */
function partsOfPlain({ properties, additionalProperties, items, propertyNames, anyOf }) {
  if (anyOf === undefined) return { members: properties, rest: items ?? additionalProperties, keys: propertyNames };
  if (anyOf.every(isStandard)) return { forms: anyOf };
  // Beside a library's schema, a union has only null or the rejection of `t.outcome`.
  return { same: anyOf, allowsNull: true };
}

/** @type {(schema: any) => Parts} */
function partsOfOther(schema) {
  const { vendor, jsonSchema } = schema["~standard"];
  try {
    const json = EXPLICIT.includes(vendor) && stringify(jsonSchema.output({ target: "draft-2020-12" }));
    if (json && !/"(pattern|format|minLength|multipleOf)"/.test(json)) return {};
  } catch {
    // It has a refinement.
  }
  return { own: (value) => validate(schema, value) };
}

/** @type {(schema: any) => Parts} */
function partsOfZod(schema) {
  const { def } = zodOf(schema);
  const exact = def.type === "array" ? EXACT_FOR_ARRAYS : EXACT;
  const checks = [...(def.check === undefined ? [] : [schema]), ...(def.checks ?? [])];
  const inexact = checks.filter((check) => !exact.includes(zodOf(check).def.check));
  const inner = innerOfZod(schema);
  if (inner !== undefined)
    return inexact.length === 0 ? inner : { ...inner, own: (value) => runChecks(inexact, value) };
  return inexact.length > 0 || def.type === "template_literal" ? { own: (value) => validate(schema, value) } : {};
}

/** @type {(schema: any) => Parts | undefined} Undefined for a schema without others in it. */
function innerOfZod({ _zod: zod }) {
  const { def } = zod;
  switch (def.type) {
    case "object":
      return { members: def.shape, rest: def.catchall };
    case "array":
      return { rest: def.element };
    case "tuple":
      return { members: { ...def.items }, rest: def.rest };
    case "record":
      return { rest: def.valueType, keys: zodOf(def.keyType).def.type === "string" ? def.keyType : undefined };
    case "intersection":
      return { same: [def.left, def.right] };
    case "union":
      return { forms: def.options, formOf: def.discriminator && ((value) => taggedForm(def, value)) };
    case "lazy":
      return { same: [zod.innerType] };
    case "pipe":
      return { same: [def.out], transforms: true };
    case "transform":
    case "catch":
    case "success":
      return { transforms: true };
    default:
      return def.innerType && { same: [def.innerType], allowsNull: def.type === "nullable" };
  }
}

/** @type {(union: any, value: any) => any} */
const taggedForm = ({ options, discriminator }, value) =>
  options.find((/** @type {any} */ form) => zodOf(form).propValues?.[discriminator]?.has(value?.[discriminator]));

/** @type {(checks: any[], value: unknown) => Found[]} Runs zod's refinements without the schema that has them. */
function runChecks(checks, value) {
  const payload = { value, issues: /** @type {any[]} */ ([]) };
  for (const { _zod: zod } of checks) if (zod.def.when?.(payload) ?? true) settled(zod.check(payload));
  return payload.issues.map((issue) => {
    const message = issue.message || zodOf(issue.inst ?? {})?.def?.error?.(issue);
    return { path: issue.path, message: message?.message ?? message ?? "Invalid input" };
  });
}
