// Measures the load that a run has really sent, and compares it with the profile's plan. k6's own rates will not do: they count the
// preparation and the final check too, and divide by the time of the whole run.
// @ts-check

import { check } from 'k6';
import exec from 'k6/execution';
import { Counter, Gauge } from 'k6/metrics';

import { ignoredSettings } from './archive.js';
import { REPORT } from './settings.js';
import { planTimeline, recordTimeline } from './timeline.js';
import { SETUP_FAILED } from './verdict.js';

/**
 * @typedef {import('./timeline.js').Metrics} Metrics
 * @typedef {{ name: string, seconds: number, rate?: number, isRamp?: boolean }} Phase Without a rate, clients send what they can.
 * @typedef {{ name: string, seconds: number, planned?: number, sent: number, requests: number }} Sent Its counts are totals.
 * @typedef {object} Load
 * @property {string} unit of the planned rate, such as `journeys`.
 * @property {Sent} whole
 * @property {Sent[]} phases that have begun.
 * @property {number} [plannedSeconds] is set if the run was stopped before their end.
 * @property {number} overtime counts the requests that ended after the load's time. They are in no rate.
 * @property {boolean} isReplaced if k6's own options, such as --duration, have replaced the profile's load.
 */

const begun = new Counter('load_begun');
// The time from the start of the load to the end of each journey.
const elapsed = new Gauge('load_seconds');
// The times at which the setup has ended and the teardown has begun.
const clock = new Gauge('load_clock');

/** @type {{ scenario: string, phases: Phase[], unit: string }} */
let plan = { scenario: '', phases: [], unit: '' };

/**
 * Notes the plan for the report, and returns the thresholds that make k6 keep its figures. They always hold.
 * @param {string} scenario
 * @param {Phase[]} phases
 * @returns {Record<string, string[]>}
 */
export function planLoad(scenario, phases, unit = 'journeys') {
  plan = { scenario, phases, unit };
  const counted = phases.flatMap(({ name }) => ['load_begun', 'load_overtime', 'http_reqs'].map((metric) => `${metric}{phase:${name}}`));
  return { ...Object.fromEntries(counted.map((metric) => [metric, ['count>=0']])), ...planTimeline(sum(phases, 'seconds')) };
}

/**
 * Returns the `setup` and `teardown` for a script to export.
 * @param {{ setup?: () => unknown, teardown?: (data: any) => unknown }} workload
 */
export function measured({ setup, teardown }) {
  // Files can be examined only while the script loads. The setup runs as virtual user 0.
  const missingFolder = __VU === 0 && missingReportFolder();
  return {
    setup() {
      const ignored = ignoredSettings();
      if (ignored) throw new Error(ignored);

      try {
        if (missingFolder) throw new Error(`REPORT: the folder ${missingFolder} does not exist; create it, or name another file`);
        const data = setup?.();
        clock.add(Date.now());
        return data;
      } catch (error) {
        // The summary cannot see an exception. k6 refuses a check whose name has two colons in a row.
        const cause = String(error instanceof Error ? error.message : error).replace(/:(?=:)/g, ': ');
        check(error, { [SETUP_FAILED + cause]: () => false });
        throw error;
      }
    },
    /** @param {unknown} data */
    teardown(data) {
      clock.add(Date.now());
      try {
        return teardown?.(data);
      } catch (error) {
        // The summary cannot see an exception.
        check(error, { 'teardown: came to its end': () => false });
        throw error;
      }
    },
  };
}

/** The requests of this virtual user count as load of the phase, until it calls `leavePhase`. */
export function enterPhase(phase = plan.phases[0]?.name ?? '') {
  exec.vu.metrics.tags.phase = phase;
  recordTimeline(true);
}

export function leavePhase() {
  elapsed.add((Date.now() - exec.scenario.startTime) / 1000);
  delete exec.vu.metrics.tags.phase;
  recordTimeline(false);
}

/** Counts one unit of the planned rate. */
export function countBegun() {
  begun.add(1);
}

/**
 * Returns nothing if the script has no plan, or if its load has not begun.
 * @type {(metrics: Metrics) => Load | undefined}
 */
export function sentLoad(metrics) {
  if (plan.phases.length === 0 || !metrics.load_begun?.values.count) return undefined;

  const isReplaced = !exec.test.options.scenarios?.[plan.scenario];
  const [share, plannedSeconds] = [shareOfInstance(), sum(plan.phases, 'seconds')];
  const { min = 0, max = 0 } = metrics.load_clock?.values ?? {};
  const scenariosSeconds = max > min ? (max - min) / 1000 : Infinity;
  // A scenario may end with its last journey, up to one pause before its time.
  const lastRate = plan.phases.at(-1)?.rate;
  const isStopped = !isReplaced && scenariosSeconds + 1 + (lastRate ? 1 / (share * lastRate) : 0) < plannedSeconds;
  const hasRate = !isReplaced && lastRate !== undefined;

  let left = isStopped ? scenariosSeconds : plannedSeconds;
  const phases = plan.phases.map(({ name, seconds: wholeSeconds, rate = 0, isRamp }, place) => {
    const seconds = Math.min(left, wholeSeconds);
    left -= seconds;
    const first = isRamp ? (plan.phases[place - 1]?.rate ?? rate) : rate;
    const meanRate = first + ((rate - first) * seconds) / wholeSeconds / 2;
    const count = (/** @type {string} */ metric) => metrics[`${metric}{phase:${name}}`]?.values.count ?? 0;
    const requests = count('http_reqs') - (hasRate ? count('load_overtime') : 0);
    return { name, seconds, planned: share * meanRate * seconds, sent: count('load_begun'), requests };
  });

  const seconds = hasRate ? sum(phases, 'seconds') : (metrics.load_seconds?.values.max ?? Math.min(scenariosSeconds, plannedSeconds));
  const totals = { sent: sum(phases, 'sent'), requests: sum(phases, 'requests'), planned: hasRate ? sum(phases, 'planned') : undefined };
  return {
    unit: plan.unit,
    whole: { name: '', seconds, ...totals },
    phases: hasRate ? phases.filter((phase) => phase.seconds > 0) : [],
    plannedSeconds: isStopped ? plannedSeconds : undefined,
    overtime: hasRate ? (metrics.load_overtime?.values.count ?? 0) : 0,
    isReplaced,
  };
}

// If k6 cannot write a report, it logs that after the load, and still ends with status 0. A script cannot write earlier, but the
// errors of `open` tell whether the folder exists. An archive sees only its own files, and gets another error.
function missingReportFolder() {
  const folder = REPORT.slice(0, Math.max(0, REPORT.lastIndexOf('/')));
  if (!folder) return undefined;

  // `open` resolves a path from the script, whereas the report's counts from the working directory. Only shells keep PWD current,
  // and `open` would apply `..` to the link in /proc, instead of its target. So either of the two may find the folder.
  const bases = folder.startsWith('/') ? [''] : ['/proc/self/cwd/', `${__ENV.PWD}/`];
  return bases.every((base) => /no such file or directory|not a directory/.test(errorOfOpen(base + folder))) ? folder : undefined;
}

/** @param {string} path */
function errorOfOpen(path) {
  try {
    open(path);
    return '';
  } catch (error) {
    return String(error);
  }
}

// The k6 operator gives each of its pods a segment of the load, such as `1/3:2/3`.
function shareOfInstance() {
  const [from, to] = (exec.test.options.executionSegment || '0:1').split(':').map((fraction) => {
    const [numerator, denominator = 1] = fraction.split('/').map(Number);
    return numerator / denominator;
  });
  return to - from;
}

/** @type {<Key extends string>(parts: Record<Key, number>[], key: Key) => number} */
function sum(parts, key) {
  return parts.reduce((total, part) => total + part[key], 0);
}
