// Spike test: the rate jumps to a peak, and back as suddenly. In the spike requests may be slow or refused (429, 503), but no
// response may be wrong and no acknowledged command lost. Afterwards the latency limit of the time before applies again.
//
//   RATE=20 PEAK=400 DURATION=3m k6 run spike.js
//
//   setting   meaning                                                                   default
//   BASE_URL  URL of the gateway                                                        http://127.0.0.1:8080
//   API_KEY   sent as Authorization: Bearer                                             none
//   RATE      journeys per second before and after the spike                            20
//   PEAK      the same in the spike                                                     20 times RATE
//   DURATION  total duration: three tenths before, two in the spike, five after it      3m
//   P95_MS    limit of the p95 latency, in milliseconds, before and after               500
//   ENTITIES  shared entities of each kind                                              200
//   RETRY     time for retries before a request counts as failed or refused             30s
//   VUS       most virtual users                                                        twice the highest rate, 20 to 2000
//   REPORT    also write the summary as HTML to this file: report.html                  none
//
// workload.js has the journey. A test that `berth k6` has written also takes the settings in lib/application.js.

import { journeyIn, plan } from './lib/phases.js';
import { summary } from './lib/report.js';
import { duration, whole } from './lib/settings.js';

export { audit, setup, teardown } from './lib/phases.js';

const RATE = whole('RATE', 20, 1, 100000);
const PEAK = whole('PEAK', 20 * RATE, RATE + 1, 2000000);
const TENTH = duration('DURATION', 180, 10) / 10;

const phases = [
  { name: 'before', rate: RATE, seconds: 3 * TENTH },
  { name: 'spike', rate: PEAK, seconds: 2 * TENTH },
  // Time to work off the backlog of the spike, not judged.
  { name: 'relief', rate: RATE, seconds: TENTH },
  { name: 'after', rate: RATE, seconds: 4 * TENTH },
];

export const options = plan(phases, { judged: ['before', 'after'] });
export const handleSummary = summary('spike');
export default journeyIn(phases);
