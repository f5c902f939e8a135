// The module "berth/url": `URL` and `URLSearchParams`. Rust parses and writes both.

import { native, parse, stringify } from "berth/shared";

const PARTS = ["href", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash"];

/** @type {(value: unknown) => string} */
const textOf = (value) => `${value}`.toWellFormed();
/** @type {(query: string) => string[][]} */
const pairsOf = (query) => parse(native.parseQuery(query.replace(/^\?/, "")));
/** @type {(url: unknown, base: unknown) => Record<string, string> | null} */
const partsOf = (url, base) => parse(native.parseUrl(textOf(url), base === undefined ? undefined : textOf(base)));

/** @type {(params: URLSearchParams, query: string, onChange: (query: string) => void) => URLSearchParams} */
let attach;

export class URLSearchParams {
  /** @type {string[][]} */
  #pairs;
  /** @type {((query: string) => void) | undefined} Set if it belongs to a URL. */
  #onChange;

  static {
    attach = (params, query, onChange) => {
      params.#pairs = pairsOf(query);
      params.#onChange = onChange;
      return params;
    };
  }

  /** @param {any} [given] A query, pairs, or an object. */
  constructor(given = "") {
    if (Object(given) !== given) this.#pairs = pairsOf(textOf(given));
    else this.#pairs = [...(Symbol.iterator in given ? given : Object.entries(given))].map((it) => [...it].map(textOf));
    if (this.#pairs.some((pair) => pair.length !== 2)) throw new TypeError("each pair needs a name and a value");
  }

  get size() {
    return this.#pairs.length;
  }

  /** @type {(name: string, value: string) => void} */
  append(name, value) {
    this.#pairs.push([textOf(name), textOf(value)]);
    this.#change(this.#pairs);
  }

  /** @type {(name: string, value?: string) => void} */
  delete(name, value) {
    this.#change(this.#pairs.filter((pair) => !matches(pair, name, value)));
  }

  /** @type {(name: string) => string | null} */
  get(name) {
    return this.getAll(name)[0] ?? null;
  }

  /** @type {(name: string) => string[]} */
  getAll(name) {
    return this.#pairs.filter((pair) => matches(pair, name)).map((pair) => pair[1]);
  }

  /** @type {(name: string, value?: string) => boolean} */
  has(name, value) {
    return this.#pairs.some((pair) => matches(pair, name, value));
  }

  /** @type {(name: string, value: string) => void} */
  set(name, value) {
    const first = this.#pairs.find((pair) => matches(pair, name));
    if (first === undefined) return this.append(name, value);
    first[1] = textOf(value);
    this.#change(this.#pairs.filter((pair) => pair === first || !matches(pair, name)));
  }

  sort() {
    this.#change(this.#pairs.toSorted(([a], [b]) => (a < b ? -1 : +(a > b))));
  }

  /** @type {(visit: (value: string, name: string, params: URLSearchParams) => void, self?: unknown) => void} */
  forEach(visit, self) {
    for (const [name, value] of this) visit.call(self, value, name, this);
  }

  *entries() {
    for (let at = 0; at < this.#pairs.length; at++) yield [...this.#pairs[at]];
  }

  *keys() {
    for (const [name] of this) yield name;
  }

  *values() {
    for (const [, value] of this) yield value;
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /** @returns {string} */
  toString() {
    return native.writeQuery(stringify(this.#pairs));
  }

  get [Symbol.toStringTag]() {
    return "URLSearchParams";
  }

  /** @param {string[][]} pairs */
  #change(pairs) {
    this.#pairs = pairs;
    this.#onChange?.(this.toString());
  }
}

/** @type {(pair: string[], name: string, value?: string) => boolean} */
const matches = (pair, name, value) => pair[0] === textOf(name) && (value === undefined || pair[1] === textOf(value));

const invalid = () => new TypeError("Invalid URL");

export class URL {
  /** @type {Record<string, string>} */
  #parts;
  /** @type {URLSearchParams | undefined} */
  #params;

  static {
    for (const part of PARTS) {
      Object.defineProperty(this.prototype, part, {
        get() {
          return this.#parts[part];
        },
        set(value) {
          this.#set(part, textOf(value));
          if (this.#params !== undefined) this.#attach(this.#params);
        },
        enumerable: true,
        configurable: true,
      });
    }
  }

  /**
   * @param {string | URL} url
   * @param {string | URL} [base]
   */
  constructor(url, base) {
    const parts = partsOf(url, base);
    if (parts === null) throw invalid();
    this.#parts = parts;
  }

  /** @type {(url: string | URL, base?: string | URL) => boolean} */
  static canParse(url, base) {
    return partsOf(url, base) !== null;
  }

  /** @type {(url: string | URL, base?: string | URL) => URL | null} */
  static parse(url, base) {
    return URL.canParse(url, base) ? new URL(url, base) : null;
  }

  get origin() {
    return this.#parts.origin;
  }

  get searchParams() {
    return (this.#params ??= this.#attach(new URLSearchParams()));
  }

  toString() {
    return this.#parts.href;
  }

  toJSON() {
    return this.#parts.href;
  }

  get [Symbol.toStringTag]() {
    return "URL";
  }

  /** @type {(part: string, value: string) => void} */
  #set(part, value) {
    const parts = part === "href" ? partsOf(value, undefined) : parse(native.changeUrl(this.#parts.href, part, value));
    if (parts === null) throw invalid();
    this.#parts = parts;
  }

  /** @type {(params: URLSearchParams) => URLSearchParams} */
  #attach(params) {
    return attach(params, this.#parts.search, (query) => this.#set("search", query));
  }
}
