// The module "berth/decimal": the schema of decimals, and exact arithmetic on their texts. shared/types/src/decimal.rs is the other
// side.

/** @typedef {{ units: bigint, scale: number }} Exact The number `units` × 10^-`scale`. */

const DIGITS_MAX = 18;

/**
 * The keywords of `t.decimal`. The node checks the bounds, and only for a new deployment: code that was deployed to
 * release 0.4.0 may have any value there, and must still load.
 * @type {(scale: number, options: { minimum?: unknown, maximum?: unknown }) => object}
 */
export function decimalSchema(scale, { minimum, maximum, ...notes }) {
  checkScale(scale, "t.decimal");
  const fraction = scale > 0 ? `([.][0-9]{1,${scale}})?` : "";
  let example = (scale < DIGITS_MAX - 1 ? "12" : "1") + (scale > 0 ? `.${"5".padEnd(scale, "0")}` : "");
  const pattern = `^-?[0-9]{1,${DIGITS_MAX - scale}}${fraction}$`;

  const bounds = {
    ...(minimum !== undefined && { "x-berth-minimum": String(minimum) }),
    ...(maximum !== undefined && { "x-berth-maximum": String(maximum) }),
  };
  if (Number(example) <= Number(minimum)) example = String(minimum);
  if (Number(example) >= Number(maximum)) example = String(maximum);

  return { type: "string", "x-berth-decimal": scale, pattern, examples: [example], ...bounds, ...notes };
}

/** Results have as many digits after the point as they need to be exact. Only `round` and `divide` drop any. */
export const decimal = {
  /** @type {(...values: unknown[]) => string} */
  add: (...values) => written(values.map(read).reduce(sum, { units: 0n, scale: 0 })),
  /** @type {(value: unknown, amount: unknown) => string} */
  subtract: (value, amount) => written(difference(value, amount)),
  /** @type {(...factors: unknown[]) => string} */
  multiply(...factors) {
    // As in factors.reduce(decimal.multiply), which also passes an index and the array.
    const isReducing = typeof factors[2] === "number" && Array.isArray(factors[3]);
    return written((isReducing ? factors.slice(0, 2) : factors).map(read).reduce(product, { units: 1n, scale: 0 }));
  },
  /** @type {(value: unknown, divisor: unknown, scale: number) => string} Halves go away from zero. */
  divide(value, divisor, scale) {
    checkScale(scale, "the third argument of decimal.divide");
    const [one, other] = [read(value), read(divisor)];
    if (other.units === 0n) throw new RangeError("decimal.divide cannot divide by zero");

    const common = Math.max(one.scale, other.scale);
    return written({ units: roundedQuotient(unitsAt(one, common + scale), unitsAt(other, common)), scale });
  },
  /** @type {(one: unknown, other: unknown) => number} */
  compare: (one, other) => Math.sign(Number(difference(one, other).units)),
  /** @type {(value: unknown, scale: number) => string} Halves go away from zero. */
  round(value, scale) {
    checkScale(scale, "decimal.round");
    const exact = read(value);
    if (exact.scale <= scale) return written({ units: unitsAt(exact, scale), scale });
    return written({ units: roundedQuotient(exact.units, 10n ** BigInt(exact.scale - scale)), scale });
  },
};

/** @type {(scale: unknown, caller: string) => void} */
function checkScale(scale, caller) {
  if (typeof scale === "number" && Number.isInteger(scale) && scale >= 0 && scale < DIGITS_MAX) return;
  throw new TypeError(`${caller} takes the number of digits after the point, from 0 to ${DIGITS_MAX - 1}`);
}

/** @type {(value: unknown) => Exact} */
function read(value) {
  if (typeof value === "number" && Number.isSafeInteger(value)) return { units: BigInt(value), scale: 0 };
  const parts = typeof value === "string" && /^(-?[0-9]+)(?:[.]([0-9]+))?$/.exec(value);
  if (!parts) {
    const given = typeof value === "string" ? JSON.stringify(value.slice(0, 40)) : String(value);
    throw new TypeError(`${given} is no decimal; pass text such as "12.50", or an integer`);
  }
  const [, whole, fraction = ""] = parts;
  return { units: BigInt(whole + fraction), scale: fraction.length };
}

/** @type {(exact: Exact) => string} */
function written({ units, scale }) {
  const digits = String(units < 0n ? -units : units).padStart(scale + 1, "0");
  const text = scale > 0 ? `${digits.slice(0, -scale)}.${digits.slice(-scale)}` : digits;
  return units < 0n ? `-${text}` : text;
}

/** @type {(exact: Exact, scale: number) => bigint} `scale` is at least the number's own. */
function unitsAt(exact, scale) {
  return exact.units * 10n ** BigInt(scale - exact.scale);
}

/** @type {(one: Exact, other: Exact) => Exact} */
function sum(one, other) {
  const scale = Math.max(one.scale, other.scale);
  return { units: unitsAt(one, scale) + unitsAt(other, scale), scale };
}

/** @type {(value: unknown, amount: unknown) => Exact} */
function difference(value, amount) {
  const { units, scale } = read(amount);
  return sum(read(value), { units: -units, scale });
}

/** @type {(one: Exact, other: Exact) => Exact} */
function product(one, other) {
  return { units: one.units * other.units, scale: one.scale + other.scale };
}

/** @type {(numerator: bigint, denominator: bigint) => bigint} */
function roundedQuotient(numerator, denominator) {
  const half = denominator / 2n;
  return (numerator * denominator < 0n ? numerator - half : numerator + half) / denominator;
}
