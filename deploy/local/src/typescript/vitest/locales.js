// The module "berth/locales": gives Node.js the defaults of a worker, whose locale is en-US, and whose formats read `Date.now`. Like the
// time zone, they hold for the whole file of tests, because a module may make its formats while it loads.

const LOCALE = "en-US";
/** The methods that take locales, and the place of that argument. */
const METHODS = [
  [String.prototype, "localeCompare", 1],
  [String.prototype, "toLocaleLowerCase", 0],
  [String.prototype, "toLocaleUpperCase", 0],
  [Number.prototype, "toLocaleString", 0],
  [BigInt.prototype, "toLocaleString", 0],
  [Date.prototype, "toLocaleString", 0],
  [Date.prototype, "toLocaleDateString", 0],
  [Date.prototype, "toLocaleTimeString", 0],
  [Intl, "Collator", 0],
  [Intl, "DateTimeFormat", 0],
  [Intl, "NumberFormat", 0],
];

/** @type {(values: unknown[], place: number) => unknown[]} Node.js also falls back on the machine's locale for one that it lacks. */
const withLocale = (values, place) => Object.assign([...values], { [place]: [values[place] ?? [], LOCALE].flat() });

/** @type {(date: unknown) => unknown} */
const orNow = (date) => (date === undefined ? Date.now() : date);

export function pinLocale() {
  for (const [object, name, place] of /** @type {[any, string, number][]} */ (METHODS)) {
    object[name] = new Proxy(object[name], {
      apply: (target, self, values) => Reflect.apply(target, self, withLocale(values, place)),
      construct: (target, values, newTarget) => Reflect.construct(target, withLocale(values, place), newTarget),
    });
  }
  const { prototype } = Intl.DateTimeFormat;
  const { format, formatToParts } = /** @type {any} */ (Object.getOwnPropertyDescriptors(prototype));
  Object.defineProperty(prototype, "format", {
    get() {
      const bound = format.get.call(this);
      return (/** @type {unknown} */ date) => bound(orNow(date));
    },
  });
  prototype.formatToParts = function (date) {
    return formatToParts.value.call(this, orNow(date));
  };
}
