// Checks after the load that every acknowledged version still exists. Versions have no gaps, so the highest of each entity suffices.
//
// A command may write any number of events, and timers and messages add more, so the sums of a ledger would prove nothing. Each
// virtual user remembers its own versions instead. A counter fails the run if any of them is never compared.
// @ts-check

import { check } from 'k6';
import { Counter } from 'k6/metrics';

import { erase } from './cluster.js';
import { endingEarly, path, send } from './requests.js';
import { body } from './responses.js';

/** @typedef {import('./requests.js').Key} Key */

const unaudited = new Counter('unaudited_entities');

export const THRESHOLDS = { unaudited_entities: ['count==0'] };

/** @type {Map<string, number>} */
const acknowledged = new Map();

/** @type {(entity: Key, version: number) => void} */
export function acknowledge({ kind, id }, version) {
  if (version === 0) return;
  const before = acknowledged.get(`${kind}/${id}`);
  if (before === undefined) unaudited.add(1);
  acknowledged.set(`${kind}/${id}`, Math.max(version, before ?? 0));
}

/** @param {boolean} erasesDeleted also erases the roots that are deleted by now, which no listing would find later. */
export function run(erasesDeleted) {
  for (const [key, version] of acknowledged) {
    const entity = { kind: key.slice(0, key.indexOf('/')), id: key.slice(key.indexOf('/') + 1) };
    endingEarly(() => {
      const response = get(entity);
      const exists = response.status === 200 ? body(response).version >= version : isRemovedSince(entity, version);
      if (!check(exists, { 'end: every acknowledged version exists': Boolean })) {
        console.error(`${key} has lost its acknowledged version ${version}`);
      }
      unaudited.add(-1);
      if (erasesDeleted && response.status === 410 && !entity.kind.includes('.')) erase(entity);
    });
  }
  acknowledged.clear();
}

/**
 * For an entity that cannot be read: true if it was deleted at this version or later, or together with an ancestor.
 * @type {(entity: Key, version: number) => boolean}
 */
export function isRemovedSince(entity, version) {
  /** @type {{ type: string }[]} */
  let events = [];
  for (let after = /** @type {number | null} */ (version - 1); after !== null && !events.some(isDeletion); ) {
    ({ events = [], next: after = null } = body(get(entity, `/events?after=${after}&history=present`)));
  }
  return events.some(isDeletion) || hasDeletedAncestor(entity);
}

/** @type {(event: { type: string }) => boolean} */
function isDeletion({ type }) {
  return type === 'berth-deleted';
}

/** @type {(entity: Key) => boolean} */
function hasDeletedAncestor({ kind, id }) {
  if (!kind.includes('.')) return false;
  const parent = { kind: kind.slice(0, kind.lastIndexOf('.')), id: id.slice(0, id.lastIndexOf('/')) };
  return get(parent).status === 410 || hasDeletedAncestor(parent);
}

/** @param {Key} entity */
function get(entity, rest = '') {
  return send('GET', path(entity) + rest, null, 'audit', `audit ${entity.kind}`, {}, [200, 404, 410]);
}
