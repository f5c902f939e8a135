// Sends one request with `fetch`, and reads its answer. It uses only options that every runtime knows, and never retries. It also
// makes the headers for both transports.

import { messageOf } from "./errors.js";
import { objectOrNothing } from "./json.js";
import { Failure } from "./retry.js";

/**
 * @typedef {object} Answer
 * @property {number} status
 * @property {Headers} headers
 * @property {any} body Undefined unless it is a JSON object.
 * @property {Promise<void>} [settling] Resolves when a frame has brought the command's effect, or none will.
 */
/** @typedef {{ method: string, path: string, headers: Headers, body?: string }} Prepared */

/** Bounds an answer, and a message of a stream. */
export const TEXT_LENGTH_MAX = 64 * 1024 * 1024;
const RETRY_AFTER_MAX_MS = 3_600_000;
const FOREIGN = "the answer does not come from a Berth gateway; check the client's url";
/** The errors of Node.js before a connection exists. Browsers do not tell these from a lost answer. */
const UNREACHED = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** Its errors for a certificate that it does not trust. Browsers hide these too. */
const UNTRUSTED = /^(CERT_|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|INVALID_(CA|PURPOSE)$|ERR_TLS_CERT_ALTNAME_INVALID)|SELF_SIGNED_CERT/;
/** What runtimes say in a `TypeError` for a wrong argument of `fetch`, or for a bug in a wrapper of it. */
const MISTAKES = [
  /^(invalid|unsupported|illegal invocation|failed to (parse|construct|execute)|cannot (read|set|destructure|convert|perform))/i,
  /is not (a function|a constructor|an object|iterable|implemented)|^can't access property/,
];

/** OpenTelemetry registers its API under the first key, so the client need not depend on it. A context has its span under the second. */
const OPENTELEMETRY = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const runtime = /** @type {any} */ (globalThis);

/** An exception of `fetch` that is no network error, such as the signal with which Next.js leaves a static rendering. */
export class Thrown extends Error {}

/** @type {boolean | undefined} */
let knowsCacheOption;

/**
 * Throws a `Failure` for a network error, and `Thrown` for any other exception.
 * @param {import("./index.js").Options["fetch"]} own
 * @param {string} address
 * @param {Prepared} request
 * @param {AbortSignal} signal
 */
export async function fetchResponse(own, address, { method, path, headers, body }, signal) {
  const send = own ?? fetch;
  // Only answers to GET are cached. A redirect that was followed could turn a command into a read.
  /** @type {RequestInit} */
  const init = { method, headers, body, signal, redirect: "manual" };
  if (method === "GET" && (knowsCacheOption ??= tryCacheOption(address))) init.cache = "no-store";
  try {
    return await send(address + path, init);
  } catch (error) {
    throw signal.aborted || isNetworkError(error) ? brokenOff(address, error) : new Thrown(messageOf(error), { cause: error });
  }
}

/**
 * Passes the text of a response to `receive`, piece by piece.
 * @param {Response} response
 * @param {(piece: string) => void | Promise<void>} receive
 */
export async function readPieces(response, receive) {
  if (response.body === null) return;
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    await receive(decoder.decode(read.value, { stream: true }));
  }
}

/**
 * @param {Response} response
 * @param {() => void} onPiece
 * @returns {Promise<Answer>}
 */
export async function readAnswer(response, onPiece) {
  let text = "";
  await readPieces(response, (piece) => {
    onPiece();
    text += piece;
    if (text.length > TEXT_LENGTH_MAX) throw new Error("the answer is longer than 64 MiB");
  });
  return { status: response.status, headers: response.headers, body: objectOrNothing(text) };
}

/** @param {Record<string, string | undefined>} values */
export function headersOf(values) {
  const headers = new Headers();
  for (const [name, value] of Object.entries(values)) {
    if (value === undefined) continue;
    // The error of `Headers` would quote the value, which may be a secret.
    if (!/^[ -~]*$/.test(String(value).trim())) throw new TypeError(`the header ${name} must be one line of ASCII`);
    headers.set(name, value);
  }
  return headers;
}

/** Returns the W3C headers of OpenTelemetry's active span, if there is one. Baggage is left out. */
export function currentTrace() {
  const { context, propagation } = runtime[OPENTELEMETRY] ?? {};
  if (!context || !propagation) return undefined;

  /** @type {Record<string, string>} */
  const fields = {};
  try {
    propagation.inject(context.active(), fields, { set: Reflect.set });
    return fields.traceparent ? headersOf({ traceparent: fields.traceparent, tracestate: fields.tracestate || undefined }) : undefined;
  } catch {
    // Telemetry must not fail a request.
    return undefined;
  }
}

/**
 * Adds a trace to a request, unless the application gives it one.
 * @param {Prepared} request
 * @param {Headers} trace
 * @param {boolean} isHttp
 */
export function addTrace({ headers }, trace, isHttp) {
  // The instrumentation of Node.js's `fetch` appends its own header, and two of them are invalid.
  const channels = isHttp ? runtime.process?.getBuiltinModule?.("node:diagnostics_channel") : undefined;
  if (headers.has("traceparent") || channels?.hasSubscribers("undici:request:create")) return;
  trace.forEach((value, name) => headers.set(name, value));
}

/**
 * Begins work that many callers share, so that its callbacks do not inherit the trace of the first.
 * @param {() => void} begin
 */
export function outsideTrace(begin) {
  const context = runtime[OPENTELEMETRY]?.context;
  if (context) context.with(context.active().deleteValue(SPAN), begin);
  else begin();
}

/**
 * @param {string} address
 * @param {any} error
 */
export function brokenOff(address, error) {
  const code = error?.cause?.code;
  if (UNTRUSTED.test(code)) {
    const failure = new Failure("unreached", `the certificate of ${address} is not trusted: ${messageOf(error.cause)}`, error);
    return Object.assign(failure, { isUntrusted: true });
  }
  const page = globalThis.location?.origin;
  // A browser reports a refused origin like a network failure.
  const mayBeRefused = page !== undefined && page !== new URL(address).origin && error instanceof TypeError;
  const hint = mayBeRefused ? `; if the gateway is running, check that cors_origins or --cors-origin allows ${page}` : "";
  const message = `no answer from ${address}: ${code ?? messageOf(error)}${hint}`;
  return new Failure(UNREACHED.includes(code) ? "unreached" : "lost", message, error);
}

/**
 * The Fetch standard makes a network error a `TypeError`, whose text browsers choose and translate. So do wrappers, and only known
 * mistakes are left out. Other libraries add a code, and workerd has plain errors.
 * @param {any} error
 */
function isNetworkError(error) {
  const { name, message = "", code, retryable } = error ?? {};
  if (name === "TypeError") return !String(code).startsWith("ERR_INVALID_") && !MISTAKES.some((mistake) => mistake.test(message));
  // A wrapper may have a time limit of its own.
  if (name === "AbortError" || name === "TimeoutError" || retryable === true) return true;
  return /^(E(?!RR_)[A-Z_]+|UND_ERR_\w+|Connection\w+)$/.test(code) || /^(Network connection lost|internal error)/.test(message);
}

/**
 * With a compatibility date before November 2024, workerd refuses the option.
 * @param {string} address
 */
function tryCacheOption(address) {
  try {
    return Boolean(new Request(address, { cache: "no-store" }));
  } catch {
    return false;
  }
}

/** @param {unknown} text */
export function parseAddress(text) {
  try {
    const url = new URL(typeof text === "string" ? text : "invalid:", globalThis.location?.href);
    const isPlain = !url.username && !url.password && !url.search && !url.hash;
    if (isPlain && ["http:", "https:"].includes(url.protocol)) return url.href.replace(/\/+$/, "");
  } catch {
    // The error below does not quote the address, which may have a password.
  }
  throw new TypeError('url must be the address of a gateway, such as "http://localhost:8080", without a password or query');
}

/**
 * Returns undefined for a success.
 * @param {Answer} answer
 * @param {string | undefined} member Tells Berth's answer from that of another server at the address.
 */
export function refusalOf({ status, headers, body }, member) {
  if (status >= 200 && status < 300) {
    const isOwn = member === undefined ? status === 204 : body !== undefined && member in body;
    return isOwn ? undefined : Failure.refused({ status, detail: FOREIGN });
  }
  const document = headers.get("content-type")?.startsWith("application/problem+json") ? body : undefined;
  // Browsers show a redirect as status 0.
  const detail = status < 400 ? "the answer is a redirect" : "the answer does not come from a gateway's API";
  const failure = Failure.refused({ detail: `${detail}; check the client's url and any proxy`, ...document, status });
  failure.isReplayed = headers.get("idempotency-replayed") === "true";
  const seconds = headers.get("retry-after") ?? "";
  if (/^\d+$/.test(seconds)) failure.retryAfterMs = Math.min(Number(seconds) * 1000, RETRY_AFTER_MAX_MS);
  return failure;
}
