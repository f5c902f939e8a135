// The scripts call example kinds. A cluster with scripts serves those only on request, and its own kinds may have their names.

import { body } from './responses.js';

const COMMANDS = {
  account: ['open', 'deposit', 'withdraw', 'close'],
  cart: ['add-item', 'remove-item', 'checkout'],
  counter: ['add', 'reset'],
  document: ['put', 'merge', 'patch'],
};

// Ends the run before its first command, unless this response of `GET /v1/kinds` has the examples of these names.
export function requireExamples(response, names) {
  const kinds = body(response).kinds || [];
  // Berth always lists its own kinds. A stand-in, such as loadtests/harness/flawed.py, lists none.
  if (kinds.length === 0) return;
  const find = (name) => kinds.find(({ kind }) => kind === name);
  const taken = names.filter((name) => find(name) && !COMMANDS[name].every((command) => command in find(name).commands));
  if (taken.length > 0) {
    throw new Error(
      `this script needs the example kinds ${names.join(', ')}, but the cluster has kinds of its own named ${taken.join(', ')}. ` +
        'Run it on a cluster without them, whose scripts.examples lists the examples',
    );
  }
  const missing = names.filter((name) => !find(name));
  if (missing.length > 0) {
    throw new Error(
      `the cluster does not serve the example kinds ${missing.join(', ')}. If it runs kinds in TypeScript, set ` +
        `scripts.examples = [${names.map((name) => `'${name}'`).join(', ')}] on all nodes, or the chart's value of that name`,
    );
  }
}
