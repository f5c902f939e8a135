// Average load: journeys begin at a steady rate. Every response is checked, and at the end every acknowledged command.
//
//   RATE=50 DURATION=5m k6 run load.js
//
//   setting   meaning                                                        default
//   BASE_URL  URL of the gateway                                             http://127.0.0.1:8080
//   API_KEY   sent as Authorization: Bearer                                  none
//   RATE      journeys per second                                            50
//   DURATION  duration of the load                                           5m
//   P95_MS    limit of the p95 latency, in milliseconds                      500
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

const RATE = whole('RATE', 50, 1, 100000);
const SECONDS = duration('DURATION', 300, 1);

const phases = [{ name: 'steady', rate: RATE, seconds: SECONDS }];

export const options = plan(phases, { thresholds: fewDropped(RATE, SECONDS) });
export const handleSummary = summary('load');
export default journeyIn(phases);
