// Settings from the environment. Each is validated before the first request, with an error that names the allowed values.

function setting(name, fallback, allowed, read) {
  const text = (__ENV[name] || '').trim();
  if (text === '') return fallback;
  const value = read(text);
  if (value === undefined) throw new Error(`${name}: "${text}" is not allowed; allowed is ${allowed}`);
  return value;
}

export function whole(name, fallback, min, max) {
  return setting(name, fallback, `a whole number from ${min} to ${max}`, (text) => {
    const value = /^\d{1,9}$/.test(text) ? Number(text) : NaN;
    return value >= min && value <= max ? value : undefined;
  });
}

export function flag(name) {
  return setting(name, false, 'true or false', (text) => (['true', 'false'].includes(text) ? text === 'true' : undefined));
}

// Returns seconds.
export function duration(name, fallback, min) {
  return setting(name, fallback, `a time such as 90s, 10m or 1h30m, of ${min} s or more`, (text) => {
    const match = /^(?:(\d{1,6})h)?(?:(\d{1,6})m)?(?:(\d{1,6})s)?$/.exec(text);
    const [hours, minutes, seconds] = (match || []).slice(1).map((part) => Number(part || 0));
    const value = hours * 3600 + minutes * 60 + seconds;
    return value >= min ? value : undefined;
  });
}

export const BASE_URL = setting('BASE_URL', 'http://127.0.0.1:8080', 'http:// or https:// with a host', (text) =>
  /^https?:\/\/[^\s/?#@]+(\/[^\s?#]*)?$/.test(text) ? text.replace(/\/+$/, '') : undefined,
);
export const API_KEY = setting('API_KEY', '', 'visible ASCII characters without blanks', (text) =>
  /^[\x21-\x7e]+$/.test(text) ? text : undefined,
);
export const P95_MS = whole('P95_MS', 500, 1, 60000);
export const ENTITIES = whole('ENTITIES', 200, 2, 10000);
export const RETRY_SECONDS = duration('RETRY', 30, 1);
export const REPORT = setting('REPORT', '', 'the name of a file that ends with .html', (text) =>
  /\.html$/.test(text) ? text : undefined,
);
