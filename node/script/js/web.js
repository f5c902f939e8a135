// The module "berth/web": the globals of browsers that packages need. Most are in modules of their own, which are evaluated when a
// script first names them. Deployments of release 0.2.0 have none, so a package that looks for one takes the same way as before.

import { cloneOfUntouched } from "berth/drafts";
import { randomBytes } from "berth/globals";
import { defineLazily, lazily } from "berth/sealing";
import { native, write } from "berth/shared";
// oxlint-disable-next-line import/no-unassigned-import -- It replaces methods of arrays.
import "berth/sorting";

/** The globals of each module. */
const LAZY = {
  "berth/encoding": ["TextEncoder", "TextDecoder", "atob", "btoa"],
  "berth/intl": ["Intl"],
  "berth/url": ["URL", "URLSearchParams"],
};
/** As in browsers. */
const RANDOM_BYTES_MAX = 65_536;

const crypto = {
  /** @param {any} array */
  getRandomValues(array) {
    if (!ArrayBuffer.isView(array) || !/Int|Uint/.test(array[Symbol.toStringTag])) {
      throw new TypeError("crypto.getRandomValues needs a typed array of integers");
    }
    const { buffer, byteOffset, byteLength } = array;
    if (byteLength > RANDOM_BYTES_MAX) {
      throw new RangeError(`crypto.getRandomValues fills at most ${RANDOM_BYTES_MAX} bytes`);
    }
    new Uint8Array(buffer, byteOffset, byteLength).set(randomBytes("crypto.getRandomValues()", byteLength));
    return array;
  },
  randomUUID() {
    const bytes = randomBytes("crypto.randomUUID()", 16);
    // The version, 4, and the variant.
    [bytes[6], bytes[8]] = [0x40 | (bytes[6] & 0x0f), 0x80 | (bytes[8] & 0x3f)];
    return /** @type {any} */ (bytes).toHex().replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  },
};

/** @type {(value: unknown) => unknown} Deployments of release 0.2.0 copy through JSON. */
function structuredClone(value) {
  if (native.isStrict) return lazily("berth/cloning").clone(value, new Map());
  return value === undefined ? value : (cloneOfUntouched(value) ?? JSON.parse(write(value, "the value to clone")));
}

Object.assign(globalThis, { structuredClone }, native.isStrict && { crypto });
for (const [module, names] of native.isStrict ? Object.entries(LAZY) : []) {
  for (const name of names) defineLazily(name, module);
}
