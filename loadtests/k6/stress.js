// Stress test: the rate climbs to a peak, stays there, and drops back. Meanwhile requests may be slow or refused (429, 503), but
// no response may be wrong and no acknowledged command lost. Afterwards the latency limit of the time before applies again.
//
//   RATE=50 PEAK=500 DURATION=10m k6 run stress.js
//
//   setting   meaning                                                                         default
//   BASE_URL  URL of the gateway                                                              http://127.0.0.1:8080
//   API_KEY   sent as Authorization: Bearer                                                   none
//   RATE      journeys per second before and after the peak                                   50
//   PEAK      the same at the peak                                                            10 times RATE
//   DURATION  total duration: a tenth before, four climbing, two at the peak, three after it  10m
//   P95_MS    limit of the p95 latency, in milliseconds, before and after                     500
//   ENTITIES  shared entities of each kind                                                    200
//   RETRY     time for retries before a request counts as failed or refused                   30s
//   VUS       most virtual users                                                              twice the highest rate, 20 to 2000
//   REPORT    also write the summary as HTML to this file: report.html                        none
//
// workload.js has the journey. A test that `berth k6` has written also takes the settings in lib/application.js.

import { journeyIn, plan } from './lib/phases.js';
import { summary } from './lib/report.js';
import { duration, whole } from './lib/settings.js';

export { audit, setup, teardown } from './lib/phases.js';

const RATE = whole('RATE', 50, 1, 100000);
const PEAK = whole('PEAK', 10 * RATE, RATE + 1, 1000000);
const TENTH = duration('DURATION', 600, 10) / 10;

const phases = [
  { name: 'before', rate: RATE, seconds: TENTH },
  { name: 'climb', rate: PEAK, seconds: 4 * TENTH, isRamp: true },
  { name: 'peak', rate: PEAK, seconds: 2 * TENTH },
  // Time to work off the backlog of the peak, not judged.
  { name: 'relief', rate: RATE, seconds: TENTH },
  { name: 'after', rate: RATE, seconds: 2 * TENTH },
];

export const options = plan(phases, { judged: ['before', 'after'] });
export const handleSummary = summary('stress');
export default journeyIn(phases);
