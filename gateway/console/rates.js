// Derives rates and latencies from successive readings of the gateway's counters. Pure.

/**
 * @typedef {{ count: number, failed: number, overloaded: number, buckets: number[] }} Counters
 * @typedef {{ atMillis: number, boundsSeconds: number[], commands: Counters, reads: Counters }} Traffic
 * @typedef {"commands" | "reads"} Sort
 */

/** The number of readings in a chart. */
export const READINGS_MAX = 60;
/** Latencies and errors cover this time, because one second has too few requests for a 99th percentile. */
export const WINDOW_SECONDS = 10;

/**
 * Appends a reading. After a restart of the gateway or a long pause, the series begins again.
 * @param {Traffic[]} readings
 * @param {Traffic} next
 */
export function record(readings, next) {
  const last = readings.at(-1);
  if (!last) return [next];
  const elapsedMs = next.atMillis - last.atMillis;
  if (elapsedMs === 0) return readings;
  const isRestarted = elapsedMs < 0 || next.commands.count < last.commands.count || next.reads.count < last.reads.count;
  return isRestarted || elapsedMs > WINDOW_SECONDS * 1000 ? [next] : [...readings, next].slice(-READINGS_MAX - 1);
}

/**
 * Summarizes each interval between two readings.
 * @param {Traffic[]} readings
 * @param {Sort} sort
 */
export function series(readings, sort) {
  return readings.slice(1).map((reading, index) => between(readings[index] ?? reading, reading, sort));
}

/**
 * Summarizes the last `WINDOW_SECONDS`. The result is null until there are two readings.
 * @param {Traffic[]} readings
 * @param {Sort} sort
 */
export function recent(readings, sort) {
  const last = readings.at(-1);
  const first = last && readings.find(({ atMillis }) => last.atMillis - atMillis <= WINDOW_SECONDS * 1000);
  return first && first !== last ? between(first, last, sort) : null;
}

/**
 * @param {Traffic} first
 * @param {Traffic} last
 * @param {Sort} sort
 */
function between(first, last, sort) {
  const [from, to] = [first[sort], last[sort]];
  const buckets = to.buckets.map((total, index) => total - (from.buckets[index] ?? 0));
  return {
    perSecond: ((to.count - from.count) * 1000) / (last.atMillis - first.atMillis),
    failed: to.failed - from.failed,
    overloaded: to.overloaded - from.overloaded,
    median: quantile(buckets, last.boundsSeconds, 0.5),
    p99: quantile(buckets, last.boundsSeconds, 0.99),
  };
}

/**
 * Estimates a quantile in seconds, assuming an even spread within each bucket. The result is null without requests.
 * @param {number[]} buckets The last one has no upper bound.
 * @param {number[]} bounds
 * @param {number} share
 */
function quantile(buckets, bounds, share) {
  let rank = share * buckets.reduce((sum, size) => sum + size, 0);
  for (const [index, size] of buckets.entries()) {
    if (size > 0 && rank <= size) {
      const lower = bounds[index - 1] ?? 0;
      return lower + ((bounds[index] ?? lower) - lower) * (rank / size);
    }
    rank -= size;
  }
  return null;
}
