// Soak test: a steady rate for hours, to find slow growth of memory, files and histories. Both halves must keep the latency
// limit, and the summary shows them side by side.
//
//   RATE=20 DURATION=8h k6 run soak.js
//
//   setting   meaning                                                        default
//   BASE_URL  URL of the gateway                                             http://127.0.0.1:8080
//   API_KEY   sent as Authorization: Bearer                                  none
//   RATE      journeys per second                                            20
//   DURATION  duration of the load                                           4h
//   P95_MS    limit of the p95 latency, in milliseconds, in both halves      500
//   ENTITIES  shared entities of each kind                                   200
//   RETRY     time for retries before a request counts as failed or refused  30s
//   VUS       most virtual users                                             twice the highest rate, 20 to 2000
//   REPORT    also write the summary as HTML to this file: report.html       none
//
// workload.js has the journey. A test that `berth k6` has written also takes the settings in lib/application.js.

import { fewDropped, journeyIn, plan } from './lib/phases.js';
import { summary } from './lib/report.js';
import { duration, whole } from './lib/settings.js';

export { audit, setup, teardown } from './lib/phases.js';

const RATE = whole('RATE', 20, 1, 100000);
const SECONDS = duration('DURATION', 4 * 3600, 2);

const phases = [
  { name: 'first-half', rate: RATE, seconds: Math.floor(SECONDS / 2) },
  { name: 'second-half', rate: RATE, seconds: Math.ceil(SECONDS / 2) },
];

export const options = plan(phases, { judged: ['first-half', 'second-half'], thresholds: fewDropped(RATE, SECONDS) });
export const handleSummary = summary('soak');
export default journeyIn(phases);
