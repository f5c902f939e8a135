// Erases the entities that an earlier run of a test from `berth k6` has left. Its summary names the prefix of their ids.
//
//   PREFIX=k6-0a1b2c3d- k6 run erase.js
//
// BASE_URL, API_KEY and RETRY are as for the profiles. The key needs the roles read and erase.
// @ts-check

import { Counter } from 'k6/metrics';

import { PREFIX_PATTERN, eraseAll } from './lib/cluster.js';
import { summary } from './lib/report.js';

const PREFIX = __ENV.PREFIX || '';
if (PREFIX_PATTERN.exec(PREFIX)?.[0] !== PREFIX) {
  throw new Error(`PREFIX: "${PREFIX}" is not allowed; allowed is the prefix of a run, such as k6-0a1b2c3d-`);
}

// k6 reports success after an exception, so the end is counted.
const finished = new Counter('finished');
const found = new Counter('found_entities');

export const options = {
  scenarios: { erase: { executor: 'shared-iterations', maxDuration: '24h' } },
  thresholds: {
    checks: ['rate==1'],
    failed_requests: ['rate==0'],
    refused_requests: ['rate==0'],
    finished: ['count>0'],
    found_entities: ['count>0'],
  },
};

export const handleSummary = summary('erase', outcome);

/** @param {{ metrics: Record<string, { values: { count: number } } | undefined> }} data */
function outcome({ metrics }) {
  if (!metrics.finished?.values.count) return ['the search has not come to its end'];
  const count = metrics.found_entities?.values.count;
  if (count) return [`found ${count} root entities whose ids begin with ${PREFIX}`];
  return [`no entity has an id that begins with ${PREFIX}. Check PREFIX and BASE_URL, unless they are erased already`];
}

export default function () {
  found.add(eraseAll(PREFIX));
  finished.add(1);
}
