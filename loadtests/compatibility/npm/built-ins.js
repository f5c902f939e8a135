// Seeded random uses of the built-in functions whose results the standard leaves open, for uses.js.

const DATES = [
  "2027-03-04T10:00:00.123+05:30",
  "2027-03-04 05:00:00-05",
  "Thu, 04 Mar 2027 10:00:00 GMT",
  "Thu Mar 04 2027 10:00:00 GMT+0100 (CET)",
  "3/4/2027, 10:00:00 PM",
  "-271821-04-20T00:00:00Z",
];
const PIECES = "2027|03|3|13|32|00|24|60|99|0530|000000|1234567890|-|+|:|.|/| |,|T|Z|UTC|EST|pm|march|(|)|é|\n".split(
  "|",
);
/** @type {((one: number, other: number) => any)[]} Only the last one is as the standard wants it. */
const COMPARATORS = [(a, b) => (a > b ? -1 : 1), (a, b) => (a > b ? 1 : -1), (a, b) => a > b, (a, b) => a - b];

/** @type {() => (count: number) => number} Each result is below `count`. */
function dice() {
  let state = 1;
  return (count) => ((state = (Math.imul(state, 1_103_515_245) + 12_345) >>> 0) >>> 8) % count;
}

/** Common spellings of dates with up to three changes each. */
export function spellings() {
  const below = dice();
  return Array.from({ length: 1000 }, () => {
    /** @type {string[]} */
    const parts = DATES[below(DATES.length)].match(/\d+|[a-z]+|./gi) ?? [];
    for (let left = below(4); left > 0; left--)
      parts.splice(below(parts.length), below(3), PIECES[below(PIECES.length)]);
    return Date.parse(parts.join(""));
  });
}

export function sortings() {
  const below = dice();
  return [2, 3, 10, 33, 63, 64, 65, 200].flatMap((length) => {
    const items = Array.from({ length }, (_, id) => ({ id, size: below(9) }));
    return COMPARATORS.map((compare) =>
      items
        .toSorted((a, b) => compare(a.size, b.size))
        .map(({ id }) => id)
        .join(),
    );
  });
}

const LOCALES = "en-US en-AU en-CA en-GB en-IN de es es-MX fr it ja nl pl pt sv zh".split(" ");
const NUMBERS = [0, -0.004, 1.005, 1234, -1234567.5, NaN];

export function prices() {
  const currencies = ["USD", "EUR", "GBP", "JPY", "CAD", "CHF", "KWD", "SEK"];
  /** @type {Intl.NumberFormatOptions[]} */
  const styles = currencies.map((currency) => ({ style: "currency", currency }));
  styles.push({}, { style: "percent" }, { useGrouping: true, signDisplay: "always" });
  // run.py takes a narrow space of Node.js for an ordinary one.
  return LOCALES.map((locale) =>
    styles.map((style) => NUMBERS.toLocaleString(locale, style).replaceAll("\u202f", "_")),
  );
}
