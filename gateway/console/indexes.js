// Says which conditions and orders the indexes of a kind can serve, by the gateway's rules. Pure.

/**
 * @typedef {{ fields: string[], include: string[], ready: boolean }} Index
 * @typedef {{ field: string, operator: string, value: string }} Condition
 */

/**
 * Reads a condition as the API spells it.
 * @param {string} text
 * @returns {Condition}
 */
export function conditionOf(text) {
  const [, field = text, operator = "", value = ""] = /^([^:]*):([a-z]+):(.*)$/s.exec(text) ?? [];
  return { field, operator, value };
}

/**
 * Lists the fields on which a further condition can be.
 * @param {Index[]} indexes
 * @param {string[]} where
 */
export function filterable(indexes, where) {
  const fields = new Set(indexes.flatMap(fieldsOf));
  return [...fields].filter((field) => fitting(indexes, [...where, `${field}:eq:`]).length > 0);
}

/**
 * Lists the fields by which the results can be sorted: of each index that fits, the first one that no `eq` fixes.
 * @param {Index[]} indexes
 * @param {string[]} where
 */
export function sortable(indexes, where) {
  const conditions = where.map(conditionOf);
  const isFixed = (/** @type {string} */ name) =>
    conditions.some(({ field, operator }) => field === name && operator === "eq");
  const leading = fitting(indexes, where).flatMap(({ fields }) => fields.find((field) => !isFixed(field)) ?? []);
  return [...new Set(leading)].filter((field) => !isArray(field));
}

/**
 * An index fits if it is built and has all fields of the conditions. One that is sorted by an array serves only conditions
 * on that array.
 * @param {Index[]} indexes
 * @param {string[]} where
 */
function fitting(indexes, where) {
  const named = where.map((condition) => conditionOf(condition).field);
  return indexes.filter((index) => {
    const fields = fieldsOf(index);
    const hasAll = named.every((field) => fields.includes(field));
    return index.ready && hasAll && index.fields.every((field) => !isArray(field) || named.includes(field));
  });
}

/** @param {Index} index */
function fieldsOf({ fields, include }) {
  return [...fields, ...include];
}

/** @param {string} field */
function isArray(field) {
  return field.includes("[]");
}
