// Gives the profiles their journeys, which here call the example kinds. A cluster with scripts needs account, cart, counter and
// document in scripts.examples. `berth k6` writes another such file, for your own kinds.
// @ts-check

import * as journeys from './lib/journeys.js';
import { THRESHOLDS } from './lib/ledger.js';
import * as tour from './lib/tour.js';

/** @type {import('./lib/application.js').Workload} */
export default {
  ...journeys,
  finalThresholds: THRESHOLDS,
  // Each request of the tour names the statuses it expects; any other, a lost connection or a time-out counts as failed.
  smoke: { ...tour, thresholds: { http_req_failed: ['rate==0'] } },
};
