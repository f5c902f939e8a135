// Turns the JSON Schema of a command into the fields of a form, and the typed texts into the command's body. Pure. The
// gateway validates the body, so this only has to refuse texts that are not of the field's type.

import { parseJson, stringifyJson } from "./client/index.js";
import { isObject, member } from "./diff.js";

/**
 * @typedef {Record<string, unknown>} Schema
 * @typedef {object} Field
 * @property {string} pointer The place in the body, as a JSON Pointer; also the control's name.
 * @property {string} name
 * @property {"text" | "integer" | "number" | "choice" | "json" | "group"} control
 * @property {boolean} isRequired
 * @property {boolean} isNullable
 * @property {string} hint
 * @property {string} initial
 * @property {unknown} example A value of the right type.
 * @property {unknown[]} choices
 * @property {Field[]} fields The members of a group.
 * @typedef {{ pointer: string, detail: string }} Violation
 */

/** Recursive schemas end here. Anything deeper is typed as JSON. */
const DEPTH_MAX = 4;

/**
 * Describes the form for a command's body.
 * @param {unknown} schema
 * @param {boolean} isRaw Makes one field for the whole body.
 */
export function formOf(schema, isRaw) {
  return fieldOf(
    schema,
    isObject(schema) ? schema : {},
    { pointer: "", name: "Body", isRequired: true },
    isRaw ? DEPTH_MAX : 0,
  );
}

/**
 * Reads a field. The result is undefined if it is optional and empty, or if a violation was added.
 * @param {Field} field
 * @param {(pointer: string) => string} textOf
 * @param {Violation[]} violations
 * @returns {unknown}
 */
export function valueOf(field, textOf, violations) {
  const { pointer, control, isRequired, isNullable } = field;
  if (isBlank(field, textOf) && (!isRequired || isNullable)) return isRequired ? null : undefined;
  if (control === "group") {
    const members = field.fields.map((each) => [each.name, valueOf(each, textOf, violations)]);
    return Object.fromEntries(members.filter(([, value]) => value !== undefined));
  }
  if (control === "text") return textOf(pointer);
  const text = textOf(pointer).trim();
  const refuse = (/** @type {string} */ detail) => void violations.push({ pointer, detail });
  if (text === "") return refuse("this field is required");
  if (control === "integer")
    return /^-?\d+$/.test(text) ? BigInt(text) : refuse("enter a whole number, with digits only");
  try {
    const value = parseJson(text);
    // This refuses a number that is too large for a double, which would otherwise be sent as null.
    stringifyJson(value);
    if (control !== "number" || ["number", "bigint"].includes(typeof value)) return value;
  } catch (error) {
    if (control !== "number")
      return refuse(
        `this is not valid JSON, in which text needs double quotes: ${/** @type {Error} */ (error).message}`,
      );
  }
  return refuse("enter a number, such as 12.5");
}

/**
 * Reads a form that may be unfinished, as the body to edit in JSON. A text that does not fit its field stays text, and an empty
 * field is left out unless it is required.
 * @param {Field} field
 * @param {(pointer: string) => string} textOf
 * @returns {unknown}
 */
export function draftOf(field, textOf) {
  const { pointer, control, isRequired, isNullable } = field;
  if (isBlank(field, textOf) && (!isRequired || isNullable)) return isRequired ? null : undefined;
  if (control === "group") {
    const members = field.fields.map((each) => [each.name, draftOf(each, textOf)]);
    return Object.fromEntries(members.filter(([, value]) => value !== undefined));
  }
  const value = valueOf(field, textOf, []);
  return value === undefined ? textOf(pointer) || field.example : value;
}

/**
 * The reverse of `draftOf`: the text of each control, by its pointer. It throws if the form would lose a part of the body.
 * @param {Field} field
 * @param {unknown} value
 * @returns {[string, string][]}
 */
export function textsOf(field, value) {
  const { pointer, control, fields, choices, isNullable } = field;
  const refuse = (/** @type {string} */ place) => {
    throw new Error(`the form has no place for the value of ${place.slice(1) || "the body"}; correct or remove it`);
  };
  if (value === undefined || (value === null && (isNullable || control === "choice"))) return [];
  if (control === "group") {
    if (!isObject(value)) return refuse(pointer);
    const stray = Object.keys(value).find((name) => !fields.some((each) => each.name === name));
    if (stray !== undefined) return refuse(`${pointer}/${stray}`);
    return fields.flatMap((each) => textsOf(each, member(value, each.name)));
  }
  const json = stringifyJson(value);
  // A control of one line would drop line breaks.
  if (control === "text")
    return typeof value === "string" && !/[\r\n]/.test(value) ? [[pointer, value]] : refuse(pointer);
  if (control === "choice" && !choices.some((choice) => stringifyJson(choice) === json)) return refuse(pointer);
  return [[pointer, control !== "choice" && control !== "json" && typeof value === "string" ? value : json]];
}

/**
 * @param {Field} field
 * @param {(pointer: string) => string} textOf
 * @returns {boolean}
 */
function isBlank(field, textOf) {
  return field.control === "group" ? field.fields.every((each) => isBlank(each, textOf)) : textOf(field.pointer) === "";
}

/**
 * @param {unknown} given
 * @param {Schema} root
 * @param {{ pointer: string, name: string, isRequired: boolean }} place
 * @param {number} depth
 * @returns {Field}
 */
function fieldOf(given, root, place, depth) {
  const { schema, type, isNullable } = simplify(given, root);
  const choices = choicesOf(schema, type, root);
  // A choice is left open, so that nobody sends one without having made it.
  const example = choices.length ? null : exampleOf(schema, root, 0);
  /** @type {Field} */
  const field = {
    ...place,
    control: "json",
    isNullable,
    hint: hintOf(schema),
    initial: "",
    example,
    choices,
    fields: [],
  };
  if (choices.length) return { ...field, control: "choice" };
  if (type === "string") return { ...field, control: "text" };
  if (type === "integer" || type === "number") return { ...field, control: type };

  const isClosed = isObject(schema.properties)
    ? !isObject(schema.additionalProperties)
    : schema.additionalProperties === false;
  if (type !== "object" || !isClosed || schema.oneOf || schema.anyOf || schema.allOf || depth >= DEPTH_MAX) {
    return place.isRequired && example !== null && !place.pointer
      ? { ...field, initial: stringifyJson(example, 2) }
      : withExample(field, example);
  }
  const required = listOf(schema.required);
  const rank = (/** @type {string} */ name) => (required.includes(name) ? required.indexOf(name) : required.length);
  // Properties arrive sorted by name, but `required` keeps the order of their declaration.
  const properties = Object.entries(schema.properties ?? {}).toSorted(([a], [b]) => rank(a) - rank(b));
  const fields = properties.map(([name, property]) => {
    const pointer = `${place.pointer}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`;
    return fieldOf(property, root, { pointer, name, isRequired: required.includes(name) }, depth + 1);
  });
  return { ...field, control: "group", fields };
}

/**
 * @param {Field} field
 * @param {unknown} example
 */
function withExample(field, example) {
  return {
    ...field,
    hint: `${field.hint} ${example === null ? "Any JSON value." : `JSON, such as ${stringifyJson(example)}`}`.trim(),
  };
}

/**
 * Follows a reference within the schema, and separates "or null" from the type.
 * @param {unknown} given
 * @param {Schema} root
 * @returns {{ schema: Schema, type: unknown, isNullable: boolean }}
 */
function simplify(given, root) {
  let schema = resolve(given, root);
  const alternatives = listOf(schema.anyOf ?? schema.oneOf);
  const others = alternatives.filter((each) => resolve(each, root).type !== "null");
  if (others.length === 1)
    schema = { ...resolve(others[0], root), description: schema.description ?? resolve(others[0], root).description };
  const types = [schema.type].flat();
  const named = types.filter((type) => type !== "null");
  return {
    schema,
    type: named.length === 1 ? named[0] : undefined,
    isNullable: others.length < alternatives.length || named.length < types.length,
  };
}

/**
 * @param {unknown} given
 * @param {Schema} root
 * @returns {Schema}
 */
function resolve(given, root) {
  if (!isObject(given)) return {};
  const { $ref, ...rest } = given;
  if (typeof $ref !== "string" || !$ref.startsWith("#")) return given;
  const steps = decodeURIComponent($ref)
    .split("/")
    .slice(1)
    .map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  const target = steps.reduce(
    (/** @type {unknown} */ value, name) => (isObject(value) ? member(value, name) : undefined),
    root,
  );
  return { ...(isObject(target) ? target : {}), ...rest };
}

/**
 * Lists the values that a schema allows, if it names them all.
 * @param {Schema} schema
 * @param {unknown} type
 * @param {Schema} root
 */
function choicesOf(schema, type, root) {
  if (type === "boolean") return [true, false];
  const named = (/** @type {Schema} */ each) =>
    "const" in each ? [each.const] : each.type === "null" ? [null] : listOf(each.enum);
  const alternatives = listOf(schema.anyOf ?? schema.oneOf).map((each) => named(resolve(each, root)));
  const values = alternatives.length && alternatives.every((list) => list.length) ? alternatives.flat() : named(schema);
  return values.filter((value) => value !== null);
}

/** @param {Schema} schema */
function hintOf({ description, format, "x-berth-decimal": scale, minimum, maximum, default: implied }) {
  // The limits of the integer types would only distract.
  const isTelling = (/** @type {unknown} */ limit) =>
    typeof limit === "number" && limit !== 0 && Math.abs(limit) < 2 ** 31 - 1;
  const parts = [
    typeof description === "string" && description,
    format === "date-time" && "A time such as 2030-01-31T12:00:00Z.",
    typeof scale === "number" && `A decimal with at most ${scale} digits after the point.`,
    isTelling(minimum) && `At least ${minimum}.`,
    isTelling(maximum) && `At most ${maximum}.`,
    implied !== undefined && implied !== null && `The default is ${stringifyJson(implied)}.`,
  ];
  return parts.filter(Boolean).join(" ");
}

/**
 * Makes a small value of the schema's shape, for the user to edit.
 * @param {unknown} given
 * @param {Schema} root
 * @param {number} depth
 * @returns {unknown}
 */
function exampleOf(given, root, depth) {
  const { schema, type } = simplify(given, root);
  const [choice] = choicesOf(schema, type, root);
  const [alternative] = listOf(schema.oneOf ?? schema.anyOf);
  if (choice !== undefined || depth > DEPTH_MAX) return choice ?? null;
  if (alternative) return exampleOf(alternative, root, depth + 1);
  if (type === "array") return schema.items ? [exampleOf(schema.items, root, depth + 1)] : [];
  if (type === "integer" || type === "number") return Math.max(Number(schema.minimum ?? 0), 0);
  if (type !== "object") return type === "string" ? "" : null;
  const properties = isObject(schema.properties) ? schema.properties : {};
  return Object.fromEntries(
    listOf(schema.required).map((name) => [name, exampleOf(member(properties, String(name)), root, depth + 1)]),
  );
}

/**
 * @param {unknown} value
 * @returns {unknown[]}
 */
function listOf(value) {
  return Array.isArray(value) ? value : [];
}
