// Reads a token, only to tell users and their claims apart. Gateways verify it.

/** These claims differ between any two tokens, and give no rights. */
const PER_TOKEN = ["exp", "iat", "nbf", "jti"];
/** Providers also change these with a refresh or a sign-in. None of them names a user. */
const PER_SESSION = [...PER_TOKEN, "auth_time", "at_hash", "nonce", "sid", "session_state", "uti", "aio", "rh", "fva"];

/**
 * Returns the issuer and subject of a JWT, and undefined for any other token.
 * @param {string} token
 */
export function userOf(token) {
  const { iss, sub } = claimsOf(token);
  return typeof sub === "string" ? JSON.stringify([iss, sub]) : undefined;
}

/**
 * Returns the names of the claims that differ, and may give rights.
 * @param {(string | undefined)[]} tokens Two tokens.
 */
export function changedClaims(...tokens) {
  const [one, other] = tokens.map(claimsOf);
  return Object.keys({ ...one, ...other }).filter((name) => !PER_TOKEN.includes(name) && JSON.stringify(one[name]) !== JSON.stringify(other[name]));
}

/**
 * Returns a hash that stays the same when a JWT is only renewed. A page without HTTPS cannot compute one.
 * @param {string} token
 */
export async function fingerprintOf(token) {
  const claims = Object.entries(claimsOf(token)).filter(([name]) => !PER_SESSION.includes(name));
  const bytes = new TextEncoder().encode(claims.length > 0 ? JSON.stringify(claims) : token);
  const hash = await crypto.subtle?.digest("SHA-256", bytes);
  return hash && btoa(String.fromCharCode(...new Uint8Array(hash)));
}

/**
 * A token that is no JWT has none.
 * @returns {Record<string, unknown>}
 */
function claimsOf(token = "") {
  try {
    const [, payload, signature] = token.split(".");
    const bytes = Uint8Array.from(atob(payload.replaceAll("-", "+").replaceAll("_", "/")), (letter) => letter.charCodeAt(0));
    return signature === undefined ? {} : { ...JSON.parse(new TextDecoder().decode(bytes)) };
  } catch {
    return {};
  }
}
