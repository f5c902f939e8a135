// Journeys of clients: they fill carts, transfer money, edit documents and follow histories. Traffic to the shared entities is
// skewed: the first of 200 gets a quarter of it, the first 20 more than half.

import { check } from 'k6';
import exec from 'k6/execution';

import { command, history, poll, read, repeat, seenHistory, seenVersion, wholeHistory } from './client.js';
import { endingEarly, waitUntilServed } from './requests.js';
import { tag } from './responses.js';
import { requireExamples } from './examples.js';
import { find, move } from './ledger.js';
import { ENTITIES } from './settings.js';

const DEPOSIT_CENTS = 10000;
const PRICES = { tea: 450, cup: 1200, pot: 3900, spoon: 250 };
const POLL_SECONDS = 10;

function shared(run, kind, number) {
  return { kind, id: `${run}-${number}`, isShared: true };
}

function skewed() {
  return Math.floor(ENTITIES * Math.random() ** 4);
}

function chance(share) {
  return Math.random() < share;
}

function pick(list) {
  return list[Math.floor(Math.random() * list.length)];
}

// ---- Carts

function checkCart(state) {
  const items = Object.values((state || {}).items || {});
  const total = items.reduce((sum, item) => sum + item.quantity * item.unitPriceCents, 0);
  check(state, { 'cart: the total is the sum of its items': (cart) => !!cart && cart.totalCents === total });
}

function fillCart(run) {
  const cart = shared(run, 'cart', skewed());
  const sku = pick(Object.keys(PRICES));
  const added = command(cart, 'add-item', { sku, quantity: 2, unitPriceCents: PRICES[sku] });
  checkCart(added.answer.state);
  checkCart(read(cart).state);
  // The cart holds enough, because no journey removes more than it added.
  if (chance(0.5)) checkCart(command(cart, 'remove-item', { sku, quantity: 1 }).answer.state);
}

// Uses a cart of its own, whose versions and state are known exactly.
function checkOut(run) {
  const cart = { kind: 'cart', id: `${run}-own-${exec.vu.idInTest}-${exec.vu.iterationInInstance}`, isShared: false };
  command(cart, 'add-item', { sku: 'pot', quantity: 1, unitPriceCents: PRICES.pot });
  command(cart, 'checkout', {});
  const late = command(cart, 'add-item', { sku: 'tea', quantity: 1, unitPriceCents: PRICES.tea }, { accepted: [422] });
  check(late.answer, { 'cart: a checked out cart refuses items': (problem) => problem.reason === 'checked-out' });
  const { version, state } = read(cart);
  check(state, {
    'cart: each command of its only client had one effect': (s) =>
      version === 2 && s.status === 'checkedOut' && s.totalCents === PRICES.pot && Object.keys(s.items).length === 1,
  });
}

// ---- Accounts

function openAccount(account) {
  command(account, 'open', {});
  command(account, 'deposit', { amountCents: DEPOSIT_CENTS });
  move(DEPOSIT_CENTS);
}

// Transfers money by a withdrawal and a deposit. Both have keys, so that each can be retried until it is answered.
function transfer(run) {
  const from = skewed();
  const to = (from + 1 + Math.floor(Math.random() * (ENTITIES - 1))) % ENTITIES;
  const [payer, payee] = [shared(run, 'account', from), shared(run, 'account', to)];
  const amount = { amountCents: 1 + Math.floor(Math.random() * 500) };

  const withdrawn = command(payer, 'withdraw', amount, { accepted: [200, 422] });
  if (withdrawn.status === 200) {
    move(-amount.amountCents);
    checkBalance(withdrawn.answer);
  } else {
    check(withdrawn.answer, { 'account: refuses only what it does not hold': (p) => p.reason === 'insufficient-funds' });
  }
  if (chance(0.2)) repeat(payer, 'withdraw', amount, withdrawn);
  if (withdrawn.status !== 200) return;

  const deposited = command(payee, 'deposit', amount);
  move(amount.amountCents);
  checkBalance(deposited.answer);
  read(chance(0.5) ? payer : payee);
}

function checkBalance({ state }) {
  check(state, { 'account: is open and not overdrawn': (s) => !!s && s.open && s.balanceCents >= 0 });
}

// ---- Documents

// Every write to a shared document is conditional on the version that it read, and adds 1 to `edits`. So `edits` equals the
// version, unless an update was lost.
function checkDocument({ version, state }) {
  check(state, { 'document: no edit was written over': (value) => version === 0 || (!!value && value.edits === version) });
}

function edit(version, state) {
  const edits = version + 1;
  const text = `${exec.vu.idInTest}: ${Math.random().toString(36)}`;
  if (version === 0) return ['put', { value: { edits, title: text, tags: [] } }];
  return pick([
    ['put', { value: { ...state, edits, title: text } }],
    ['merge', { patch: { edits, title: text } }],
    ['patch', { ops: [{ op: 'test', path: '/edits', value: version }, { op: 'replace', path: '/edits', value: edits }] }],
  ]);
}

function editDocument(run) {
  const document = shared(run, 'document', skewed());
  for (let attempt = 1; attempt <= 5; attempt++) {
    const { version, state } = read(document, { accepted: [200, 404] });
    checkDocument({ version, state });
    const headers = version === 0 ? { 'If-None-Match': '*' } : { 'If-Match': `"${tag(version, seenHistory(document))}"` };
    const [name, args] = edit(version, state);
    const written = command(document, name, args, { accepted: [200, 412], headers });
    if (written.status === 200) {
      check(written.answer, { 'document: a condition holds until the write': (answer) => answer.version === version + 1 });
      checkDocument(written.answer);
      if (chance(0.2)) editStale(document, version + 1, headers);
      return;
    }
    check(written.answer, { 'document: another version is why it was refused': (p) => p.currentVersion > version });
  }
}

function editStale(document, version, headers) {
  const late = command(document, 'merge', { patch: { title: 'late' } }, { accepted: [412], headers });
  check(late.answer, { 'document: a stale condition tells the current version': (p) => p.currentVersion >= version });
}

// ---- Histories

// k6 cannot read an event stream incrementally. So this follows the history with long polls, on which event streams are built.
async function followHistory(run) {
  const cart = shared(run, 'cart', skewed());
  const { version } = read(cart, { accepted: [200, 404] });
  if (version > 0) {
    const events = history(cart, Math.max(0, version - 5));
    check(events, { 'history: has what was read before': (all) => all.length >= Math.min(5, version) });
  }
  const waiting = poll(cart, version, POLL_SECONDS);
  command(cart, 'add-item', { sku: 'tea', quantity: 1, unitPriceCents: PRICES.tea });
  const written = seenVersion(cart);
  let last = version + (await waiting).length;
  // The poll ends with the first event, which may be another client's, or earlier if its gateway is stopped.
  for (let page = 0; last < written && page < 100; page++) last += history(cart, last, POLL_SECONDS).length;
  check(last, { 'history: what was acknowledged arrives': (found) => found >= written });
}

// ---- A run

const MIX = [
  [0.35, fillCart],
  [0.4, checkOut],
  [0.7, transfer],
  [0.9, editDocument],
  [1, followHistory],
];

export function setup() {
  requireExamples(waitUntilServed(), ['account', 'cart', 'document']);
  const run = `${Date.now().toString(36)}-${Math.floor(Math.random() * 1e9).toString(36)}`;
  for (let number = 0; number < ENTITIES; number++) endingEarly(() => openAccount(shared(run, 'account', number)));
  return { run };
}

export async function journey({ run }) {
  const dice = Math.random();
  await MIX.find(([below]) => dice < below)[1](run);
}

// Cents that an event adds to its entity.
function worth({ type, data }) {
  switch (type) {
    case 'deposited':
      return data.amountCents;
    case 'withdrawn':
      return -data.amountCents;
    case 'item-added':
      return data.quantity * data.unitPriceCents;
    case 'item-removed':
      return -data.quantity * PRICES[data.sku];
    default:
      return 0;
  }
}

// Subtracts every event from the ledger, and compares the state with the history.
function audit(entity) {
  const { version, state } = read(entity, { accepted: [200, 404] });
  if (version === 0) return;
  let sum = 0;
  const last = wholeHistory(entity, (event) => {
    find(entity, event.version);
    sum += worth(event);
  });
  check(last, { 'audit: the history ends with the version': () => last === version });
  if (entity.kind === 'document') {
    checkDocument({ version, state });
    return;
  }
  const held = entity.kind === 'account' ? state.balanceCents : state.totalCents;
  check(held, { 'audit: an entity holds what its history adds up to': () => held === sum });
  if (entity.kind === 'account') move(-held);
}

export function teardown({ run }) {
  for (const kind of ['account', 'cart', 'document']) {
    for (let number = 0; number < ENTITIES; number++) endingEarly(() => audit(shared(run, kind, number)));
  }
}
