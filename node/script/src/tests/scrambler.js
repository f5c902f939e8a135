// A kind that does random things to its state, and notes all that it sees. Its choices depend only on the seeds in its commands.

import { kind, t } from "berth";

const range = (length, make) => Array.from({ length }, (_, n) => make(n));
const item = (n) => ({ id: n, title: `é😀 "${n}"\n\u0001`, at: { x: n }, points: range(n % 13, (x) => [x, n / 4]) });
// A draft parses such members whole when it opens.
const row = (n) => ({ id: n, title: `é😀 "${n % 40}", and some more text`, at: { x: n % 3 } });
const PARTS = {
  rows: () => range(90, row),
  table: () => Object.fromEntries(range(75, (n) => [`k${n}`, row(n)])),
  list: () => range(70, item),
  named: () => Object.fromEntries(range(70, (n) => [`k${n}`, item(n)])),
  numbered: () => Object.fromEntries(range(70, (n) => [2 * n, item(n)])),
  numbers: () => range(1100, (n) => (n * 7919) % 1000),
};
const KEYS = [
  "id",
  "at",
  "points",
  "length",
  "constructor",
  "__proto__",
  'a"\\',
  "01",
  "-1",
  "0",
  "1",
  "3",
  "70",
  "500",
];

const isContainer = (value) => typeof value === "object" && value !== null;
const rank = (value) => (typeof value?.id === "number" ? value.id : +isContainer(value));
const brief = (value) => (isContainer(value) ? Array.isArray(value) : (value ?? null));

/** Each gets an array or object, a key that it may have, a new value, and the source of random numbers. */
const ON_ANY = [
  (it, key) => [key in it, Object.hasOwn(it, key), typeof it[key]],
  (it, key) => it[key] === it[key] && Object.getOwnPropertyDescriptor(it, key)?.enumerable,
  (it) => [Object.keys(it).join(), Object.prototype.toString.call(it), it instanceof Array],
  (it) => [JSON.stringify(it), structuredClone(it)],
  (it) => Object.values({ ...it }).map(brief),
];
const ON_OBJECTS = [
  (it, key, value) => void (it[key] = value),
  (it, key, value, random) => void ((it[key] = value), (it[140 + random(400)] = 1), (it[`n${random(9)}`] = 2)),
  (it, key) => void (it[key] = undefined),
  (it, key) => [delete it[key], key in it],
  (it, key, value) => void (delete it[key], (it[key] = value)),
  (it, key, value) =>
    void Object.defineProperty(it, key, { value, enumerable: true, writable: true, configurable: true }),
  (it, key, value) => [((Object.create(it)[key] = value), typeof it[key])],
  (it, _, value) => void (it.copy = { ...Object(value), at: it.at }),
];
const ON_ARRAYS = [
  (it, _, value) => [it.push(value, 1), it.at(-2) === value],
  (it, _, value, random) => void (it[random(it.length + 1)] = value),
  (it) => [brief(it.pop()), it.length],
  (it) => brief(it.shift()),
  (it, _, value, random) => it.splice(random(it.length), random(3), value).length,
  (it) => void it.sort((a, b) => rank(a) - rank(b)),
  (it) => void it.reverse(),
  (it, _, __, random) => [it.indexOf(it[random(it.length)]), it.findIndex((one) => one?.id === 50)],
  (it) => void (it.length = Math.max(0, it.length - 2)),
];

/** Each calls `visit` for the members of an array or object. */
const LOOPS = [
  (it, visit) => {
    for (const key in it) visit(key);
  },
  (it, visit) => {
    for (const value of Array.isArray(it) ? it : Object.keys(it)) visit(brief(value));
  },
  (it, visit) => Object.entries(it).forEach(([key]) => visit(key)),
  (it, visit) => JSON.stringify(it, (key, value) => (value === it ? value : (visit(key), brief(value)))),
  ...["forEach", "map", "filter", "flatMap", "findIndex", "findLast", "some", "reduce", "reduceRight"].map(
    (method) => (it, visit) => Array.isArray(it) && it.length > 0 && it[method]((value) => void visit(brief(value))),
  ),
  (it, visit) => Array.isArray(it) && Array.from(it.entries(), ([key]) => visit(key)),
];

/** Changes an array or object in the middle of a loop over it, and returns all that the loop has seen. */
function changeInLoop(it, loop, change, random) {
  const [visited, when] = [[], random(4)];
  LOOPS[loop](it, (member) => {
    if (visited.push(member) === when + 1) change();
  });
  return visited;
}

function scramble(state, seed) {
  const random = (limit) => (seed = (seed * 48271) % 2147483647) % Math.max(limit, 1);
  const pick = (list) => list[random(list.length)];
  const keyOf = (it) =>
    pick(Array.isArray(it) ? [`${random(it.length)}`] : [pick(KEYS), `k${random(75)}`, `${random(145)}`]);
  const somewhere = (name) => {
    let it = state[name];
    for (let inner; random(2) === 0 && Object.hasOwn(it, (inner = keyOf(it))) && isContainer(it[inner]);)
      it = it[inner];
    return it;
  };
  const seen = [];
  for (let steps = 1 + random(5); steps > 0; steps--) {
    const it = somewhere(pick(Object.keys(PARTS)));
    // The same object may then be in two places, but never in itself.
    const value = pick([-0, null, "aé", item(random(99)), state.shared[random(3)]]);
    const action = pick(random(4) === 0 ? ON_ANY : Array.isArray(it) ? ON_ARRAYS : ON_OBJECTS);
    const act = () => seen.push(action(it, keyOf(it), value, random));
    if (state.shared.includes(it)) continue;
    // `for…in` is the loop that the engine treats differently for a proxy.
    if (random(3) === 0) seen.push(changeInLoop(it, random(2) * random(LOOPS.length), act, random));
    else act();
  }
  state.shared[random(3)].count++;
  const text = JSON.stringify(seen);
  state.seen = text.length;
  for (let at = 0; at < text.length; at += 1 + (at >> 6))
    state.seen = (state.seen * 31 + text.charCodeAt(at)) % 2147483647;
  return pick([
    () => undefined,
    () => state,
    () => ({ ...state }),
    () => ({ ...state, list: [...state.list, item(1)].filter((one) => one?.id !== 3) }),
    () => ({ ...state, rows: state.rows.map((one) => (one?.id === seed % 90 ? { ...one, id: 1 } : one)) }),
    () => Object.freeze(state),
    () => Object.assign(state, ...Object.entries(PARTS).map(([name, make]) => random(3) === 0 && { [name]: make() })),
  ])();
}

export default kind({
  name: "a",
  state: t.any(),
  initial: {
    seen: 0,
    ...Object.fromEntries(Object.entries(PARTS).map(([name, make]) => [name, make()])),
    shared: range(3, (count) => ({ count, text: "long enough to get a draft of its own" })),
  },
  commands: { go: t.object({ seeds: t.array(t.integer()) }) },
  events: { scrambled: t.integer() },
  decide: {
    go(state, { seeds }) {
      scramble(state, seeds[0] + 1);
      return { events: seeds.map((data) => ({ type: "scrambled", data })), reply: state.seen };
    },
  },
  evolve: { scrambled: scramble },
  due: (state) => (scramble(state, 7), { at: 4e12 + state.seen, command: "go", body: { seeds: [1] } }),
  deletable: (state) => (scramble(state, 8), state.seen % 2 === 0),
});
