// The module "berth/parsing": gives `Date.parse` and `new Date(text)` the results of Node.js. Only an unusual spelling loads
// "berth/spellings".

import { lazily } from "berth/sealing";
import { native } from "berth/shared";

/** A date alone, or what `toISOString` writes. QuickJS reads these correctly, and faster. */
const USUAL = /^\d{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12]\d|3[01])(?:T(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d{3})?Z)?$/;
const PlainDate = Date;
const { parse: plainParse } = Date;

/** @type {(value: unknown) => number} */
function parse(value) {
  const text = `${value}`;
  return USUAL.test(text) ? plainParse(text) : lazily("berth/spellings").parseDate(text);
}

/** @type {(object: any) => unknown} */
function primitiveOf(object) {
  if (object[Symbol.toPrimitive]) return object[Symbol.toPrimitive]("default");
  const value = typeof object.valueOf === "function" ? object.valueOf() : object;
  return Object(value) === value ? `${object}` : value;
}

/** @type {(values: unknown[]) => unknown[]} The arguments of `new Date`, with the time in place of a text. */
export function withTextParsed(values) {
  const only = values[0];
  if (!native.isUniform || values.length !== 1 || only instanceof PlainDate) return values;
  const primitive = Object(only) === only ? primitiveOf(only) : only;
  return [typeof primitive === "string" ? parse(primitive) : primitive];
}

if (native.isUniform) PlainDate.parse = parse;
// For kinds, "berth/globals" replaces the constructor.
if (native.isUniform && !native.runsKinds) {
  globalThis.Date = PlainDate.prototype.constructor = new Proxy(PlainDate, {
    construct: (target, values, newTarget) => Reflect.construct(target, withTextParsed(values), newTarget),
  });
}
