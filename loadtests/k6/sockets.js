// Sends commands through WebSockets, as pages do. Start it like rollout.js to replace nodes and gateways meanwhile, or let
// loadtests/scenarios/sockets/rollout.py do all that on one machine.
//
// Each socket watches three counters of its own, and sends them bursts of commands without waiting for answers. The nth command
// of a counter adds n, so its answer must have version n. The run passes if no command fails, each takes effect once and in order,
// and each watch ends at the last version. A cluster with scripts needs counter in scripts.examples.
//
//   setting   meaning                                               default
//   BASE_URL  URL of the gateway                                    http://127.0.0.1:8080
//   API_KEY   sent in the first message of each socket              none
//   VUS       sockets                                               20
//   RATE      commands per second, over all sockets                 200
//   DURATION  duration of the load                                  1m
//   P95_MS    limit of the p95 latency, in milliseconds             500
//   RETRY     time for a command before it counts as failed         30s
//   REPORT    also write the summary as HTML to this file           none

import { check } from 'k6';
import exec from 'k6/execution';
import { Counter, Trend } from 'k6/metrics';

import { archivable } from './lib/archive.js';
import { read } from './lib/client.js';
import { requireExamples } from './lib/examples.js';
import { summary } from './lib/report.js';
import { waitUntilServed } from './lib/requests.js';
import { P95_MS, RETRY_SECONDS, duration, whole } from './lib/settings.js';
import { Client } from './lib/socket.js';
import { countBegun, enterPhase, leavePhase, measured, planLoad } from './lib/throughput.js';
import { noteAttempt, noteLatency } from './lib/timeline.js';

const SOCKETS = whole('VUS', 20, 1, 100000);
const RATE = whole('RATE', 200, 1, 100000);
const SECONDS = duration('DURATION', 60, 1);
const COUNTERS = 3;
const BURST = 5;

// A journey is a burst.
const journeys = new Counter('journeys');
const failed = new Counter('failed_commands');
const unfinished = new Counter('unfinished_sockets');
const latency = new Trend('command_duration', true);

export const options = archivable({
  scenarios: {
    sockets: { executor: 'per-vu-iterations', vus: SOCKETS, iterations: 1, maxDuration: `${SECONDS + 10 * RETRY_SECONDS}s` },
  },
  summaryTrendStats: ['count', 'med', 'p(95)', 'p(99)', 'max'],
  thresholds: {
    checks: ['rate==1'],
    failed_commands: ['count==0'],
    command_duration: [`p(95)<${P95_MS}`],
    journeys: ['count>0'],
    // An exception ends a virtual user before its last checks.
    unfinished_sockets: ['count==0'],
    ...planLoad('sockets', [{ name: 'load', rate: RATE, seconds: SECONDS }], 'commands'),
  },
});

export const handleSummary = summary('sockets', ({ metrics }) => {
  const count = (name) => (metrics[name] ? metrics[name].values.count : 0);
  const ms = (statistic) => (metrics.command_duration ? metrics.command_duration.values[statistic].toFixed(1) : '-');
  return [
    `commands: ${count('command_duration')} answered, ${count('failed_commands')} failed, ${count('commands_held')} held`,
    `sockets: ${count('sockets_opened')} opened, ${count('sockets_left')} told to leave, ${count('sockets_lost')} lost`,
    `latency in ms: p50 ${ms('med')}, p95 ${ms('p(95)')}, p99 ${ms('p(99)')}, max ${ms('max')}`,
  ];
});

export const { setup, teardown } = measured({
  setup() {
    requireExamples(waitUntilServed(), ['counter']);
    return { run: `k6-${Date.now().toString(36)}-${Math.random().toString(36).slice(2, 8)}` };
  },
});

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const sumTo = (number) => (number * (number + 1)) / 2;

function watchedCounter(client, id) {
  const counter = { entity: { kind: 'counter', id }, sent: 0, watched: 0, hasFailed: false };
  client.watch(counter.entity, ({ version, state, problem }) => {
    check(problem, { 'watch: does not end': () => problem === undefined });
    if (state === undefined) return;
    check(state, { 'watch: the state is that of its version': () => state.value === sumTo(version) });
    counter.watched = Math.max(counter.watched, version);
  });
  return counter;
}

async function add(client, counter) {
  const [number, begun] = [++counter.sent, Date.now()];
  countBegun();
  const { status, body } = await client.command(counter.entity, 'add', { by: number }, `${counter.entity.id}-${number}`);
  noteAttempt(status !== 200);
  noteLatency('command', Date.now() - begun);
  if (status !== 200) {
    if (!counter.hasFailed) console.error(`command ${number} of ${counter.entity.id}: ${status ? JSON.stringify(body) : 'no answer'}`);
    counter.hasFailed = true;
    failed.add(1);
    return;
  }
  latency.add(Date.now() - begun);
  check(body, { 'command: takes effect once and in order': () => body.version === number });
}

export default async function ({ run }) {
  unfinished.add(1);
  const client = new Client();
  const counters = Array.from({ length: COUNTERS }, (_, place) => watchedCounter(client, `${run}-${exec.vu.idInTest}-${place}`));
  const [periodMs, end] = [(1000 * BURST * SOCKETS) / RATE, Date.now() + 1000 * SECONDS];
  const running = new Set();
  enterPhase();
  for (let turn = 0; turn === 0 || Date.now() < end; turn++) {
    const burst = Promise.all(Array.from({ length: BURST }, () => add(client, counters[turn % COUNTERS])));
    running.add(burst);
    burst.then(() => running.delete(burst) && journeys.add(1));
    await pause(Math.max(0, Math.min(2 * Math.random() * periodMs, end - Date.now())));
  }
  await Promise.all([...running]);
  leavePhase();

  const isWatched = () => counters.every(({ watched, sent, hasFailed }) => hasFailed || watched >= sent);
  for (const deadline = Date.now() + 1000 * RETRY_SECONDS; !isWatched() && Date.now() < deadline; ) await pause(50);
  client.close();
  for (const { entity, sent, watched } of counters.filter((counter) => counter.sent > 0)) {
    const { version, state } = read(entity);
    check(state, {
      'end: REST shows each command once': () => version === sent && state.value === sumTo(sent),
      'end: the watch has the last version': () => watched === sent,
    });
  }
  unfinished.add(-1);
}
