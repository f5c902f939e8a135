// The module "berth/standard": schemas of libraries such as zod, valibot and ArkType, through their common member `~standard`. The
// manifest gets their JSON Schema, and the library itself judges bodies. node/entity/src/script/libraries.rs is the other side.

import { copied } from "berth/defaults";
import { pretend } from "berth/globals";
import { Mistake, hasLibrary, isStandard, native, parse, stringify, write } from "berth/shared";

/**
 * @typedef {"input" | "output"} Form
 * @typedef {[pointer: string, detail: string]} Issue
 */

/** Marks what a library has written. */
const MARK = "berth: checked by ";
const ISSUES_MAX = 16;
/** The keywords that have one schema, a list of them, and one for each name. */
const ONE = ["items", "additionalProperties", "propertyNames"];
const LISTS = ["anyOf", "oneOf", "allOf", "prefixItems"];
const NAMED = ["properties", "patternProperties", "$defs"];
/** A keyword for the parts whose values JSON cannot hold, with the name of their type. */
const UNFIT = "x-berth-unfit";
/** Those types, as zod and valibot name them. */
const UNFIT_TYPES = /^(?:to_)?(date|bigint|map|set|symbol|function|promise|file|blob|instance|nan)$/;
/** @type {(type: string | undefined) => object | undefined} */
const unfit = (type = "") => (UNFIT_TYPES.test(type) ? { [UNFIT]: type.replace("to_", "") } : undefined);
/** A keyword for the format of a library's time. Libraries omit the format of some times, and give `date-time` to local ones. */
const TIME = "x-berth-time";
/** The format of a time that may lack its offset. node/entity/src/script/field_types.rs looks for it. */
const LOCAL_TIME = "date-time-local";
/** @type {(isLocal: boolean) => object} */
const asTime = (isLocal) => ({ [TIME]: isLocal ? LOCAL_TIME : "date-time" });
const LOCAL_TIMES_OF_VALIBOT = ["iso_date_time", "iso_date_time_second"];
/** Each library then leaves out what JSON Schema cannot say, such as a refinement, instead of throwing. */
const LENIENT = {
  zod: {
    unrepresentable: "any",
    override: ({ zodSchema: { _zod: zod }, jsonSchema }) =>
      Object.assign(jsonSchema, unfit(zod.bag?.Class ? "instance" : zod.def.type), timeOfZod(zod.def)),
  },
  valibot: {
    errorMode: "ignore",
    overrideSchema: ({ valibotSchema: { type }, jsonSchema }) =>
      type === "loose_object"
        ? { ...jsonSchema, additionalProperties: {} }
        : unfit(type) && { ...jsonSchema, ...unfit(type) },
    overrideAction: ({ valibotAction: { type }, jsonSchema }) =>
      LOCAL_TIMES_OF_VALIBOT.includes(type)
        ? { ...jsonSchema, ...asTime(true) }
        : unfit(type) && { ...jsonSchema, ...unfit(type) },
  },
  arktype: {
    fallback: {
      default: ({ base, code, domain }) => ({ ...base, ...unfit(code === "proto" ? "instance" : (domain ?? code)) }),
    },
  },
};

/** @type {(def: any) => object | undefined} */
function timeOfZod(def) {
  const checks = [def, ...(def.checks ?? []).map((/** @type {any} */ { _zod: zod }) => zod.def)];
  const times = checks.filter(({ format }) => format === "datetime");
  return times.length === 0 ? undefined : asTime(times.every(({ local }) => local));
}

/** @type {(pattern?: string) => boolean} True if it takes a time without an offset, as ArkType's does. */
function takesLocalTime(pattern) {
  if (pattern === undefined) return false;
  try {
    const expression = new RegExp(pattern);
    // A pattern that takes a 13th month is not meant for times.
    return expression.test("2030-12-31T12:00:00") && !expression.test("2030-13-31T12:00:00");
  } catch {
    // It needs a flag, which JSON Schema has lost.
    return false;
  }
}

/** @type {(value: unknown) => boolean} */
const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
/** @type {(schema: any) => boolean} True for the output of a transformation, of which a library knows nothing. */
const isUntyped = (schema) =>
  !["type", "$ref", "enum", "const", ...LISTS].some((keyword) => schema?.[keyword] !== undefined);
/** @type {(pointer: string, step: unknown) => string} */
const below = (pointer, step) => `${pointer}/${String(step).replaceAll("~", "~0").replaceAll("/", "~1")}`;

/**
 * A copy of a schema in which `change` has replaced the schemas directly inside it.
 * @type {(schema: any, change: (inner: any, ...steps: (string | number)[]) => any) => any}
 */
function mapped(schema, change) {
  if (!isObject(schema)) return schema;
  const copy = { ...schema };
  for (const [keyword, says] of Object.entries(schema)) {
    if (ONE.includes(keyword)) copy[keyword] = change(says, keyword);
    if (LISTS.includes(keyword)) copy[keyword] = says.map((inner, at) => change(inner, keyword, at));
    if (!NAMED.includes(keyword)) continue;
    copy[keyword] = Object.fromEntries(
      Object.entries(says).map(([name, inner]) => [name, change(inner, keyword, name)]),
    );
  }
  return copy;
}

/**
 * The members of a kind that have schemas, as JSON Schema.
 * @type {(definition: any) => object}
 */
export function converted({ name, state, initial, commands, events, reply = {}, presence, broadcasts = {} }) {
  const each = (/** @type {object} */ schemas, /** @type {Form} */ form, /** @type {string} */ sort) =>
    Object.fromEntries(Object.entries(schemas).map(([key, it]) => [key, convert(it, form, `the ${sort} ${key}`, "")]));
  const members = {
    state: convert(state, "output", "the state", ""),
    commands: each(commands, "input", "command"),
    events: each(events, "output", "event"),
    reply: convert(reply, "output", "the reply", ""),
    // Readers get a signal as it was sent, so it must already have the form that the library would give it.
    presence: convert(presence, "output", "the presence", ""),
    broadcasts: each(broadcasts, "output", "broadcast"),
  };
  const what = `the initial state of the kind ${name}`;
  pretend(0, () => check(state, parse(write(initial, what)), what));
  return members;
}

/** @type {(schema: any, form: Form, what: string, pointer: string) => any} */
function convert(schema, form, what, pointer) {
  if (isStandard(schema)) return ofLibrary(schema.original ?? schema, form, what, pointer);
  if (!hasLibrary(schema)) return schema;
  const copy = mapped(schema, (inner, ...steps) => {
    const isJudged = ONE.includes(`${steps[0]}`) || steps[0] === "properties" || steps[0] === "anyOf";
    return isJudged ? convert(inner, form, what, steps.reduce(below, pointer)) : inner;
  });
  const choices = (schema.anyOf ?? []).filter((choice) => choice.type !== "null" && !isRejection(choice));
  if (hasLibrary(copy) || (choices.length > 1 && hasLibrary(choices) && !choices.every(isStandard))) {
    throw new Mistake(`the schema of ${what} mixes a library with t in a union; use the library's own union`);
  }
  if (schema.required === undefined) return copy;
  const mayLack = (/** @type {string} */ name) => {
    const field = schema.properties?.[name];
    const result = isStandard(field) && pretend(0, () => validate(field, undefined));
    return result && !result.issues && (form === "input" || result.value === undefined);
  };
  return { ...copy, required: schema.required.filter((name) => !mayLack(name)) };
}

/** @type {(choice: any) => boolean} True for the second form of `t.outcome`. */
const isRejection = (choice) => !hasLibrary(choice) && choice.required?.join() === "rejected";

/**
 * The member `jsonSchema` that the schemas of zod/mini lack. deploy/local/src/typescript/esbuild.rs puts zod's function into a bundle.
 * @type {(schema: any) => object | undefined}
 */
function writersOfMini(schema) {
  const { berthZodToJsonSchema: toJsonSchema } = /** @type {any} */ (globalThis);
  if (toJsonSchema === undefined || !("_zod" in schema)) return undefined;
  const writer = (/** @type {Form} */ io) => (/** @type {any} */ options) =>
    toJsonSchema(schema, { ...options.libraryOptions, target: options.target, io });
  return { input: writer("input"), output: writer("output") };
}

/** @type {(given: any, form: Form, what: string, pointer: string) => any} */
function ofLibrary(given, form, what, pointer) {
  const { vendor, jsonSchema = writersOfMini(given) } = given["~standard"];
  if (jsonSchema === undefined) {
    const advice =
      vendor === "valibot"
        ? 'wrap it in toStandardJsonSchema from "@valibot/to-json-schema"'
        : 'use a library that has Standard JSON Schema, such as "zod" from 4.2 or ArkType';
    throw new Mistake(`the schema of ${what} is from ${vendor}, and gives no JSON Schema; ${advice}`);
  }
  const make = (/** @type {Form} */ which, /** @type {number} */ time) => {
    const options = { target: "draft-2020-12", libraryOptions: LENIENT[vendor] };
    const root = parse(stringify(pretend(time, () => jsonSchema[which](options))));
    const { $schema: _, $defs, ...whole } = inlined(root, root, ["#"], pointer);
    return stringify(whole).includes('"$ref"') ? { ...whole, ...($defs && { $defs }) } : whole;
  };
  try {
    const input = make("input", 0);
    // A default that is computed from the time or at random is another one each time.
    const again = stringify(input).includes('"default"') ? make("input", 1e12) : input;
    const schema = form === "input" ? input : make(form, 0);
    if (form === "output")
      refuseUnfit(
        schema,
        what,
        pointer
          .split("/properties/")
          .slice(1)
          .map((it) => it.split("/")[0]),
      );
    return { ...adapted(schema, [input, again], form, true), $comment: MARK + vendor };
  } catch (error) {
    if (error instanceof Mistake) throw error;
    throw new Mistake(
      `${vendor} cannot write the schema of ${what} as JSON Schema: ${/** @type {any} */ (error).message}`,
    );
  }
}

/** @type {(schema: any, what: string, path: unknown[]) => void} */
function refuseUnfit(schema, what, path) {
  if (schema?.[UNFIT] !== undefined) {
    const part = path.length === 0 ? what : `${path.join(".")} in ${what}`;
    throw new Mistake(
      `${part} has the type ${schema[UNFIT]}, which JSON cannot hold; use plain data there, such as a text for a date`,
    );
  }
  mapped(schema, (inner, keyword, name) => refuseUnfit(inner, what, keyword === "properties" ? [...path, name] : path));
}

/**
 * Replaces references by their targets, because a library's schema may become a part of another, and its two forms are read side by
 * side. Recursive ones stay, and are moved to `pointer`.
 * @type {(schema: any, root: any, open: string[], pointer: string) => any}
 */
function inlined(schema, root, open, pointer) {
  const copy = mapped(schema, (inner, keyword, name) =>
    inlined(inner, root, keyword === "$defs" ? [...open, below("#/$defs", name)] : open, pointer),
  );
  if (typeof schema?.$ref !== "string" || !schema.$ref.startsWith("#")) return copy;
  const { $ref: reference, ...rest } = copy;
  if (open.includes(reference)) {
    return { ...rest, $ref: `#${pointer.split("/").map(encodeURIComponent).join("/")}${reference.slice(1)}` };
  }
  const steps = decodeURIComponent(reference).split("/").slice(1);
  const target = steps.reduce((at, step) => at[step.replaceAll("~1", "/").replaceAll("~0", "~")], root);
  return { ...inlined(target, root, [...open, reference], pointer), ...rest };
}

/**
 * Evens out the differences between libraries. `inputs` are the input form of the same schema, made twice.
 * @type {(schema: any, inputs: any[], form: Form, mayClose: boolean) => any}
 */
function adapted(schema, inputs, form, mayClose) {
  if (!isObject(schema)) return schema;
  const copy = mapped(schema, (inner, ...steps) => {
    const inners = inputs.map((input) => steps.reduce((at, step) => at?.[step], input));
    return adapted(inner, inners, form, steps[0] !== "allOf");
  });
  if (native.isUniform && form === "output") {
    const isLocal = (copy.format ?? "date-time") === "date-time" && takesLocalTime(copy.pattern);
    const time = copy[TIME] ?? (isLocal && LOCAL_TIME);
    if (time) copy.format = time;
  }
  copy[UNFIT] = copy[TIME] = undefined;
  // Each side of an intersection would refuse the fields of the other.
  if (native.isUniform && !mayClose && copy.additionalProperties === false) delete copy.additionalProperties;
  const [one, other] = inputs.map((input) => input?.default);
  copy.default = stringify(one) === stringify(other) ? one : undefined;
  // Stored states must not depend on a library's pattern for addresses, and many readers of schemas cannot look around.
  if (form === "output" || /\(\?<?[=!]/.test(copy.pattern)) copy.pattern = undefined;
  if (form === "input" || !isObject(copy.properties)) return copy;
  const hasDefault = (/** @type {string} */ name) => inputs[0]?.properties?.[name]?.default !== undefined;
  // A transformation of an absent field may give `undefined`, which JSON leaves out.
  const mayLack = (/** @type {string} */ name) =>
    native.isUniform &&
    isObject(inputs[0]?.properties?.[name]) &&
    !inputs[0].required?.includes(name) &&
    isUntyped(copy.properties[name]);
  const isRequired = (/** @type {string} */ name) =>
    (copy.required?.includes(name) && !mayLack(name)) || hasDefault(name);
  const required = Object.keys(copy.properties).filter(isRequired);
  // Otherwise no field could be added without a migration, because a stored state might have it with another type.
  const isClosed = mayClose && !["additionalProperties", "patternProperties", "allOf"].some((it) => it in copy);
  return { ...copy, required, ...(isClosed && { additionalProperties: false }) };
}

/** @type {(schema: any, value: unknown) => { value?: unknown, issues?: Iterable<any> }} */
function validate(schema, value) {
  const result = schema["~standard"].validate(value);
  if (!(result instanceof Promise)) return result;
  throw new Mistake("a function in a schema is asynchronous, or has thrown an exception");
}

/**
 * Returns the value with the libraries' defaults and transformations, and their issues. It may change the value. Rust checks the
 * parts of the schema that are made with `t`.
 * @type {(schema: any, value: any) => { value: any, issues: Issue[] }}
 */
export function judge(schema, value) {
  /** @type {Issue[]} */
  const issues = [];
  return { value: judged(schema, value, "", issues), issues: issues.slice(0, ISSUES_MAX) };
}

/** @type {(schema: any, value: any, pointer: string, issues: Issue[]) => any} */
function judged(schema, value, pointer, issues) {
  if (isStandard(schema)) {
    const result = validate(schema, value);
    for (const { path = [], message } of result.issues ?? []) {
      issues.push([[...path].reduce((at, step) => below(at, step?.key ?? step), pointer), `${message}`]);
    }
    if (result.issues) return value;
    // The result may have a default of the schema, which all entities share. Those of zod are copies already.
    return native.isUniform && schema["~standard"].vendor !== "zod" ? copied(result.value, new Map()) : result.value;
  }
  if (!hasLibrary(schema)) return value;
  if (schema.anyOf !== undefined) return judgedByAny(schema.anyOf, value, pointer, issues);
  if (Array.isArray(value)) return value.map((item, at) => judged(schema.items, item, below(pointer, at), issues));
  if (!isObject(value)) return value;
  for (const name of new Set([...Object.keys(value), ...(schema.required ?? [])])) {
    const field = Object.hasOwn(schema.properties ?? {}, name) ? schema.properties[name] : schema.additionalProperties;
    judged(schema.propertyNames, name, below(pointer, name), issues);
    const member = judged(field, Object.hasOwn(value, name) ? value[name] : undefined, below(pointer, name), issues);
    if (member !== undefined) value[name] = member;
  }
  return value;
}

/** @type {(choices: any[], value: any, pointer: string, issues: Issue[]) => any} */
function judgedByAny(choices, value, pointer, issues) {
  if (value === null && choices.some((choice) => choice.type === "null")) return value;
  if (value?.rejected !== undefined && choices.some(isRejection)) return value;
  /** @type {Issue[] | undefined} */
  let fewest;
  for (const choice of choices.filter((it) => hasLibrary(it))) {
    /** @type {Issue[]} */
    const own = [];
    const result = judged(choice, value, pointer, own);
    if (own.length === 0) return result;
    if (fewest === undefined || own.length < fewest.length) fewest = own;
  }
  issues.push(...(fewest ?? []).slice(0, ISSUES_MAX));
  return value;
}

/**
 * Throws unless the libraries accept a value that a kind has made.
 * @type {(schema: any, value: unknown, what: string, culprit?: Function) => void}
 */
function check(schema, value, what, culprit) {
  const [issue] = judge(schema, value).issues;
  if (issue !== undefined) throw new Mistake(`${what} does not fit its schema at '${issue[0]}': ${issue[1]}`, culprit);
}
