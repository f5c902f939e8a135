// The module "berth/shapes": tells when a library would return a body as it is, so that it need not run.
//
// Rust has checked most bodies against the whole JSON Schema. That is all that zod would check, unless its schema has a default, a
// transformation or a refinement. But zod also drops unknown keys, and puts the others into the schema's order. So only the keys are
// left to compare.

import { hasLibrary, lookupIn, native } from "berth/shared";

/** @typedef {(value: any) => boolean} Shape */

/** @type {Record<string, string[]>} The checks of zod that JSON Schema has exactly, by the type that has them. */
const EXACT = {
  number: ["greater_than", "less_than", "number_format"],
  array: ["min_length", "max_length", "length_equals"],
};
const { keys } = Object;
const { hasKeys } = native;
const SIMPLE = ["string", "number", "boolean", "null", "enum", "any", "unknown"];

/** @type {Shape} */
const always = () => true;
/** @type {Shape} */
const never = () => false;

/** @type {Map<any, Shape>} */
const known = new Map();
const knownShape = lookupIn(known);

/** @type {(schema: any, body: unknown) => boolean} `body` must fit the JSON Schema of `schema`. */
export const isFinal = (schema, body) => (knownShape(schema) ?? shapeOf(schema))(body);

/** @type {(schema: any) => any} The member in which zod describes a schema or a check to other libraries. */
const definitionOf = ({ _zod: zod }) => zod?.def;

/** @type {(schema: any) => Shape} */
function shapeOf(schema) {
  let shape = knownShape(schema);
  if (shape !== undefined) return shape;
  // A recursive schema meets this.
  known.set(schema, never);
  shape = !hasLibrary(schema) ? always : definitionOf(schema) ? shapeOfZod(definitionOf(schema)) : never;
  known.set(schema, shape);
  return shape;
}

/** @type {(def: any) => Shape} */
function shapeOfZod(def) {
  const checks = [...(def.check === undefined ? [] : [def]), ...(def.checks ?? []).map(definitionOf)];
  if (def.coerce || !checks.every(({ check }) => EXACT[def.type]?.includes(check))) return never;
  if (SIMPLE.includes(def.type)) return always;
  if (def.type === "literal") return def.values.every(isJson) ? always : never;
  if (def.type === "object") return shapeOfObject(def.shape);
  if (!["array", "optional", "nullable"].includes(def.type)) return never;
  const inner = shapeOf(def.element ?? def.innerType);
  if (inner === always || inner === never) return inner;
  return def.type === "array" ? (items) => items.every(inner) : (value) => value === null || inner(value);
}

/** @type {(value: unknown) => boolean} */
const isJson = (value) => value === null || ["string", "number", "boolean"].includes(typeof value);

/** @type {(fields: Record<string, any>) => Shape} */
function shapeOfObject(fields) {
  const names = Object.keys(fields);
  const shapes = names.map((name) => shapeOf(fields[name]));
  if (shapes.includes(never)) return never;
  const mayLack = names.map((name) => definitionOf(fields[name]).type === "optional");
  const lastRequired = mayLack.lastIndexOf(false);
  const isFlat = shapes.every((shape) => shape === always);
  return (object) => {
    if (isFlat && hasKeys?.(object, names)) return true;
    let place = 0;
    const given = keys(object);
    for (let index = 0; index < given.length; index++) {
      const name = given[index];
      while (names[place] !== name) if (!mayLack[place++]) return false;
      const shape = shapes[place++];
      if (shape !== always && !shape(object[name])) return false;
    }
    return place > lastRequired;
  };
}
