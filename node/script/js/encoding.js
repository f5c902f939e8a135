// The module "berth/encoding": UTF-8 and Base64, as in browsers.

import { native } from "berth/shared";

const LABELS = /^\s*(utf-?8|unicode-1-1-utf-8)\s*$/i;

/** @type {(bytes: Uint8Array) => string} A character for each byte. */
function binary(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return text;
}

/** @type {(message: string) => Error} */
const invalid = (message) => Object.assign(new Error(message), { name: "InvalidCharacterError" });

/** @type {(text: string) => string} */
export function atob(text) {
  const digits = `${text}`;
  try {
    return binary(/** @type {any} */ (Uint8Array).fromBase64(digits));
  } catch (error) {
    throw error instanceof SyntaxError ? invalid("atob needs Base64") : error;
  }
}

/** @type {(text: string) => string} */
export function btoa(text) {
  const signs = `${text}`;
  const bytes = new Uint8Array(signs.length);
  for (let at = 0; at < signs.length; at++) {
    if (signs.charCodeAt(at) > 0xff) throw invalid("btoa takes only characters up to U+00FF");
    bytes[at] = signs.charCodeAt(at);
  }
  return /** @type {any} */ (bytes).toBase64();
}

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  /** @type {(text?: string) => Uint8Array} */
  encode(text = "") {
    return native.encodeUtf8(`${text}`.toWellFormed());
  }

  /** @type {(text: string, target: Uint8Array) => { read: number, written: number }} */
  encodeInto(text, target) {
    const bytes = this.encode(text);
    let written = Math.min(bytes.length, target.length);
    while (isContinuation(bytes[written])) written--;
    const fitting = bytes.subarray(0, written);
    target.set(fitting);
    // A character of four bytes is a surrogate pair.
    return { read: fitting.reduce((sum, byte) => sum + (byte >= 0xf0 ? 2 : isContinuation(byte) ? 0 : 1), 0), written };
  }
}

/** @type {(byte: number) => boolean} */
const isContinuation = (byte) => (byte & 0xc0) === 0x80;

export class TextDecoder {
  #isFatal;
  #keepsMark;
  /** The bytes of a character that the last piece of a stream has begun. */
  #rest = "";
  #hasBegun = false;

  /**
   * @param {string} [label]
   * @param {{ fatal?: boolean, ignoreBOM?: boolean }} [options]
   */
  constructor(label = "utf-8", options = {}) {
    if (!LABELS.test(label)) throw new RangeError(`TextDecoder supports only UTF-8 in kinds, and not ${label}`);
    this.#isFatal = !!options?.fatal;
    this.#keepsMark = !!options?.ignoreBOM;
  }

  get encoding() {
    return "utf-8";
  }

  get fatal() {
    return this.#isFatal;
  }

  get ignoreBOM() {
    return this.#keepsMark;
  }

  /** @type {(input?: ArrayBuffer | ArrayBufferView, options?: { stream?: boolean }) => string} */
  decode(input = new ArrayBuffer(0), options = {}) {
    const view = ArrayBuffer.isView(input) ? input : new DataView(input);
    const bytes = this.#rest + binary(new Uint8Array(view.buffer, view.byteOffset, view.byteLength));
    const [isStream, hadBegun] = [!!options?.stream, this.#hasBegun];
    const unfinished = /(?:[\xc2-\xf4]|[\xe0-\xf4][\x80-\xbf]|[\xf0-\xf4][\x80-\xbf]{2})$/;
    this.#rest = (isStream && unfinished.exec(bytes.slice(-3))?.[0]) || "";
    const text = native.decodeUtf8(bytes.slice(0, bytes.length - this.#rest.length), this.#isFatal);
    if (text === undefined) throw new TypeError("the bytes are not valid UTF-8");
    this.#hasBegun = isStream && (hadBegun || text !== "");
    return !hadBegun && !this.#keepsMark && text[0] === "\ufeff" ? text.slice(1) : text;
  }
}
