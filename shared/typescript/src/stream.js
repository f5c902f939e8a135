// Keeps long polls and event streams going through outages. Streams are read with `fetch`, because `EventSource` can send
// neither a body nor a credential.

import { TEXT_LENGTH_MAX, objectOf, readAnswer, readPieces, sleep } from "./call.js";
import { isolate } from "./errors.js";
import { Failure } from "./retry.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./call.js").Transport} Transport */
/** @typedef {import("./index.js").FollowOptions} FollowOptions */
/** @typedef {import("./index.js").WatchOptions} WatchOptions */

export const FOLLOW_OPTIONS = ["signal", "onStatus"];
export const WATCH_OPTIONS = [...FOLLOW_OPTIONS, "onError"];
const POLL_SECONDS = 20;
/** Gateways send a comment at least every 15 s, so a stream that is silent for this long is dead. */
const SILENCE_MAX_MS = 35_000;
/** A stream that has lasted this long has worked, and the pauses after it start short again. */
const STEADY_MS = 2000;

/**
 * Yields the answers of a long poll until the signal is aborted. Only a refusal that will not change is thrown.
 * @param {Transport} transport
 * @param {(waitSeconds: number) => Call} next Builds the next request.
 * @param {FollowOptions} options
 * @param {(problem: import("./index.js").Problem) => boolean} [isEmpty] Selects refusals that only mean "nothing yet".
 */
export async function* poll(transport, next, { signal, onStatus }, isEmpty = () => false) {
  const scope = transport.scope(signal);
  const report = changesTo(onStatus);
  const limits = { signal: scope.signal, attemptMs: transport.attemptMs, remainingMs: Infinity };
  let retry = transport.newRetry(Infinity);
  // The first request, and the first after a failure, does not wait, so that the caller soon learns that it is connected.
  let seconds = 0;
  try {
    while (!scope.signal.aborted) {
      const outcome = await transport.attempt({ ...next(seconds), waitMs: seconds * 1000 }, limits, readAnswer);
      if (scope.signal.aborted) return;
      const failure = outcome instanceof Failure && !(outcome.problem && isEmpty(outcome.problem)) ? outcome : undefined;
      seconds = failure ? 0 : POLL_SECONDS;
      if (failure) {
        await recover(retry, failure, report, scope.signal);
        continue;
      }
      retry = transport.newRetry(Infinity);
      report(true);
      if (!(outcome instanceof Failure)) yield outcome.text;
    }
  } finally {
    scope.abort();
  }
}

/**
 * Passes on the messages of an event stream, and reconnects until the signal is aborted. Only a refusal that will not change is
 * thrown.
 * @param {Transport} transport
 * @param {() => Call} next Builds the next request.
 * @param {(data: string) => void} receive
 * @param {{ signal: AbortSignal, onStatus: FollowOptions["onStatus"] }} options
 */
export async function listen(transport, next, receive, { signal, onStatus }) {
  const report = changesTo(onStatus);
  const limits = { signal, attemptMs: transport.attemptMs, remainingMs: Infinity };
  let retry = transport.newRetry(Infinity);
  while (!signal.aborted) {
    let opened = Infinity;
    const call = { ...next(), headers: { accept: "text/event-stream" } };
    const failure = await transport.attempt(call, limits, async (response, extend) => {
      if (!response.headers.get("content-type")?.startsWith("text/event-stream")) {
        throw Failure.refused({ status: response.status, detail: "the answer is no event stream; check the client's url" });
      }
      opened = performance.now();
      extend(SILENCE_MAX_MS);
      report(true);
      const parse = eventParser((type, data) => {
        if (type === "problem") throw Failure.refused(objectOf(data, "code"));
        if (!signal.aborted) receive(data);
      });
      await readPieces(response, (piece) => {
        extend(SILENCE_MAX_MS);
        parse(piece);
      });
      throw new Failure("lost", "the gateway has ended the stream");
    });
    if (signal.aborted) return;
    if (performance.now() - opened > STEADY_MS) retry = transport.newRetry(Infinity);
    await recover(retry, failure, report, signal);
  }
}

/**
 * Tells the caller that a watch has ended. Without a handler the error is uncaught, so that a watch never stops unnoticed.
 * @param {WatchOptions} options
 * @param {Error} error
 */
export function fail({ onError }, error) {
  isolate(() => {
    if (!onError) throw error;
    onError(error);
  });
}

/**
 * Wraps a status callback so that it hears only of changes.
 * @param {FollowOptions["onStatus"]} onStatus
 * @returns {NonNullable<FollowOptions["onStatus"]>}
 */
export function changesTo(onStatus) {
  /** @type {boolean | undefined} */
  let last;
  return (connected, cause) => {
    if (connected === last) return;
    last = connected;
    isolate(() => onStatus?.(connected, cause));
  };
}

/**
 * Waits for the next attempt, or throws if there is none.
 * @param {import("./retry.js").Retry} retry
 * @param {Failure} failure
 * @param {ReturnType<typeof changesTo>} report
 * @param {AbortSignal} signal
 */
async function recover(retry, failure, report, signal) {
  const pause = retry.judge(failure, Infinity);
  if (pause === undefined) throw failure.toError();
  report(false, failure.toError());
  await sleep(pause, signal);
}

/**
 * Returns a function that takes the pieces of an event stream, and calls `dispatch` for each complete message.
 * @param {(type: string, data: string) => void} dispatch
 */
export function eventParser(dispatch) {
  let unfinished = "";
  let type = "";
  let data = "";
  return (/** @type {string} */ piece) => {
    const lines = piece.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop() ?? "";
    for (const line of lines) {
      const content = line.endsWith("\r") ? line.slice(0, -1) : line;
      if (content.startsWith("data:")) data += `${content.slice("data:".length)}\n`;
      else if (content.startsWith("event:")) type = content.slice("event:".length).trim();
      else if (content === "") {
        if (data !== "") dispatch(type, data.trim());
        type = data = "";
      }
    }
    if (unfinished.length + data.length > TEXT_LENGTH_MAX) throw new Error("a message is longer than 64 MiB");
  };
}
