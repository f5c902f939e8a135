// Breakpoint test: the rate rises in ten steps until one is too slow, refuses requests or drops journeys. The run ends there with
// status 99, and the summary names the last sustained rate. Status 0 means that all were sustained: set a higher PEAK. The abort
// cuts requests off, so acknowledged commands are not counted up as in the other scripts.
//
//   RATE=100 PEAK=1000 DURATION=10m k6 run breakpoint.js
//
//   setting   meaning                                                          default
//   BASE_URL  URL of the gateway                                               http://127.0.0.1:8080
//   API_KEY   sent as Authorization: Bearer                                    none
//   RATE      journeys per second in the first step                            100
//   PEAK      the same in the last step                                        10 times RATE
//   DURATION  total duration                                                   10m
//   P95_MS    limit of the p95 latency, in milliseconds, in each step          500
//   ENTITIES  shared entities of each kind                                     200
//   RETRY     time for retries before a request counts as failed or refused    30s
//   VUS       most virtual users                                               twice the highest rate, 20 to 2000
//   REPORT    also write the summary as HTML to this file: report.html         none
//
// workload.js has the journey. A test that `berth k6` has written also takes the settings in lib/application.js.

import { figure } from './lib/metrics.js';
import { journeyIn, plan } from './lib/phases.js';
import { summary } from './lib/report.js';
import { duration, whole } from './lib/settings.js';
import { sentLoad } from './lib/throughput.js';

export { audit, setup, teardown } from './lib/phases.js';

const STEPS = 10;
const RATE = whole('RATE', 100, 1, 100000);
const PEAK = whole('PEAK', 10 * RATE, RATE + STEPS, 1000000);
const SECONDS = duration('DURATION', 600, STEPS) / STEPS;

const phases = Array.from({ length: STEPS }, (_, step) => {
  const rate = Math.round(RATE + ((PEAK - RATE) * step) / (STEPS - 1));
  return { name: String(rate), rate, seconds: SECONDS };
});

const judged = phases.map((phase) => phase.name);
const thresholds = { dropped_iterations: [`count<${Math.ceil((RATE * SECONDS) / 100)}`] };
// Retries are limited too: most refused requests succeed later, which would hide the overload.
for (const { name, rate } of phases) thresholds[`retries{phase:${name}}`] = [`count<${Math.ceil((rate * SECONDS) / 100)}`];
export const options = plan(phases, { judged, thresholds, isWhole: false });
for (const [metric, rules] of Object.entries(options.thresholds)) {
  // The first seconds, in which connections are opened, do not count.
  const aborting = (threshold) => ({ threshold, abortOnFail: true, delayAbortEval: '5s' });
  if (!['journeys', 'rejected_commands'].includes(metric)) options.thresholds[metric] = rules.map(aborting);
}

function lastKeptRate(metrics) {
  const load = sentLoad(metrics);
  if (!load) return 'none';
  if (load.isReplaced) return "unknown, because k6's own options have replaced the steps";
  if (!Object.values(metrics).some(({ thresholds }) => thresholds)) return 'unknown, because no threshold was evaluated';

  const crossed = Object.keys(metrics).filter((name) => Object.values(metrics[name].thresholds || {}).some(({ ok }) => !ok));
  const begun = load.phases.filter(({ sent }) => sent > 0);
  // A run is always aborted in the last step that began, by whichever threshold or by the user.
  const completed = crossed.length > 0 || load.plannedSeconds ? begun.slice(0, -1) : begun;
  // k6 aborts with a delay, so earlier steps may have dropped journeys too. One at the border of two steps may count for either.
  const isKept = ({ name, planned, sent }) => sent + 2 >= 0.95 * planned && !crossed.some((metric) => metric.includes(`phase:${name}}`));
  const last = completed.filter(isKept).at(-1);
  return last ? `${figure(Math.min(last.planned, last.sent) / last.seconds)} journeys per second` : 'none';
}

export const handleSummary = summary('breakpoint', ({ metrics }) => [`last rate that was kept: ${lastKeptRate(metrics)}`]);
export default journeyIn(phases);
