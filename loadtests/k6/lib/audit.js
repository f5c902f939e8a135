// Checks after the load that every acknowledged version still exists. Versions have no gaps, but a later write may take the
// version of a lost one, so the history must also have the state with which each version was acknowledged.
//
// A command may write any number of events, and timers and messages add more, so the sums of a ledger would prove nothing. Each
// virtual user remembers its own versions instead. A counter fails the run if any of them is never compared.
// @ts-check

import { check } from 'k6';
import exec from 'k6/execution';
import { Counter } from 'k6/metrics';

import { erase, isErasure } from './cluster.js';
import { countUnchecked, countUncompared } from './outcomes.js';
import { endingEarly, path, send } from './requests.js';
import { body, overlap, same } from './responses.js';

/**
 * @typedef {import('./requests.js').Key} Key
 * @typedef {{ version: number, text: string, isWhole: boolean }} Kept `isWhole` if API_KEY must get exactly this state.
 * @typedef {{ version: number, states: Kept[], wasRead: boolean }} Written `wasRead` if a read has returned this version.
 */

// Limit on the memory for states, of which each virtual user gets an equal share. Later writes are checked only by version.
const KEPT_BYTES_MAX = 256 * 1024 * 1024;
// An estimate of what k6 needs for a state besides its text.
const ENTRY_BYTES = 500;

const unaudited = new Counter('unaudited_entities');

export const THRESHOLDS = { unaudited_entities: ['count==0'] };

/** @type {Map<string, Written>} */
const acknowledged = new Map();
let keptBytes = 0;

/** @type {(entity: Key, version: number, state: unknown, isWhole: boolean) => void} */
export function acknowledge({ kind, id }, version, state, isWhole) {
  if (version === 0) return;
  const before = acknowledged.get(`${kind}/${id}`);
  if (before === undefined) unaudited.add(1);
  const states = before?.states ?? [];
  if (version > (before?.version ?? 0)) acknowledged.set(`${kind}/${id}`, { version, states, wasRead: false });
  if (state === undefined || state === null || version === before?.version) return;
  const text = JSON.stringify(state);
  keptBytes += ENTRY_BYTES + text.length;
  if (keptBytes * exec.instance.vusInitialized <= KEPT_BYTES_MAX) states.push({ version, text, isWhole });
  else countUncompared();
}

/**
 * Notes that a read has returned a state at this version, which therefore is no deletion.
 * @type {(entity: Key, version: number) => void}
 */
export function noteRead({ kind, id }, version) {
  const written = acknowledged.get(`${kind}/${id}`);
  if (written?.version === version) written.wasRead = true;
}

/** @param {boolean} erasesDeleted also erases the roots that are deleted by now, which no listing would find later. */
export function run(erasesDeleted) {
  const deleted = /** @type {(Key & { version: number })[]} */ ([]);
  for (const [key, written] of acknowledged) {
    const { version, states } = written;
    const entity = { kind: key.slice(0, key.indexOf('/')), id: key.slice(key.indexOf('/') + 1) };
    endingEarly(() => {
      const response = get(entity);
      const exists = response.status === 200 ? body(response).version >= version : isInHistory(entity, written);
      if (exists === undefined) countUnchecked('entity');
      else if (!check(exists, { 'end: every acknowledged version exists': Boolean })) {
        console.error(`${key} has lost its acknowledged version ${version}`);
      }
      if (exists !== false) states.forEach((kept) => compare(entity, kept, response));
      unaudited.add(-1);
      if (erasesDeleted && response.status === 410 && !entity.kind.includes('.')) deleted.push({ ...entity, version });
    });
  }
  // An erasure takes the histories of the children too, so it waits until they are checked.
  for (const root of deleted) endingEarly(() => erase(root));
  acknowledged.clear();
  keptBytes = 0;
}

/**
 * For an entity that cannot be read: whether it had the version before its removal, or undefined if nothing can tell.
 * @type {(entity: Key, written: Written) => boolean | undefined}
 */
function isInHistory(entity, { version, wasRead }) {
  if (!isRemovedSince(entity, version)) return false;
  const response = get(entity, `/events?after=${version - 1}&history=present`);
  const [first] = body(response).events ?? [];
  // A deletion leaves the histories of all descendants. Only retention or an erasure removes them.
  if (!first) return response.status === 410 || ancestors(entity).some(wasErased) ? undefined : false;
  // The acknowledged command may be this deletion, or the deletion may have taken the version of a lost write.
  if (isDeletion(first) && first.version === version) return wasRead ? false : undefined;
  return isErasure(first) ? undefined : true;
}

/** @type {(entity: Key, kept: Kept, current: import('./requests.js').Response) => void} */
function compare(entity, { version, text, isWhole }, current) {
  const response = current.status === 200 && body(current).version === version ? current : get(entity, `?version=${version}`);
  // Retention or an erasure has removed it, or this version is a deletion.
  if (response.status !== 200) return countUnchecked('state');
  const agrees = (isWhole ? same : overlap)(JSON.parse(text), body(response).state);
  if (!check(agrees, { 'end: every acknowledged version has its state': Boolean })) {
    console.error(`${entity.kind}/${entity.id} has another state at version ${version} than was acknowledged, so a write is lost`);
  }
}

/**
 * For an entity that cannot be read: true if it was deleted at this version or later, or together with an ancestor.
 * @type {(entity: Key, version: number) => boolean}
 */
export function isRemovedSince(entity, version) {
  // The ancestors come first, because an erased one can be created again as soon as this entity has its own deletion.
  if (ancestors(entity).some((ancestor) => get(ancestor).status === 410)) return true;
  /** @type {{ type: string }[]} */
  let events = [];
  for (let after = /** @type {number | null} */ (version - 1); after !== null && !events.some(isDeletion); ) {
    ({ events = [], next: after = null } = body(get(entity, `/events?after=${after}&history=present`)));
  }
  return events.some(isDeletion);
}

/** @type {(event: { type: string }) => boolean} */
function isDeletion({ type }) {
  return type === 'berth-deleted';
}

/** @type {(entity: Key) => boolean} */
function wasErased(entity) {
  return isErasure(body(get(entity, '/events?limit=1')).events?.[0]);
}

/** @type {(entity: Key) => Key[]} */
function ancestors({ kind, id }) {
  if (!kind.includes('.')) return [];
  const parent = { kind: kind.slice(0, kind.lastIndexOf('.')), id: id.slice(0, id.lastIndexOf('/')) };
  return [parent, ...ancestors(parent)];
}

/** @param {Key} entity */
function get(entity, rest = '') {
  return send('GET', path(entity) + rest, null, 'audit', `audit ${entity.kind}`, {}, [200, 404, 410]);
}
