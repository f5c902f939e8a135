// The kinds of test_isolation.py: a harmless one, a slow one, and one whose commands have ended or stalled nodes.

import { kind, t } from "berth";

const counting = { state: t.integer(), initial: 0, events: { done: t.object({}) }, evolve: { done: (n) => n + 1 } };
const done = { events: [{ type: "done" }] };

kind({
  ...counting,
  name: "note",
  commands: { touch: t.object({}), forward: t.object({ to: t.string() }) },
  decide: {
    touch: () => done,
    forward: (_, { to }) => ({ ...done, messages: [{ kind: "note", id: to, command: "touch" }] }),
  },
});

kind({
  ...counting,
  name: "slow",
  commands: { work: t.object({ steps: t.integer() }) },
  decide: {
    work(_, { steps }) {
      let sum = 0;
      for (let step = 0; step < steps; step++) sum += step % 7;
      return { ...done, reply: sum };
    },
  },
});

const block = { $ref: "#/$defs/block" };
const tagged = (type, members) => t.object({ type: t.literal(type), ...members });
const containers = ["doc", "paragraph", "quote", "list", "item", "table", "row", "cell"];
const tree = t.union([
  ...containers.map((type) => tagged(type, { content: t.array(block) })),
  tagged("text", { text: t.string() }),
]);
const flat = t.union(containers.slice(0, 6).map((type) => tagged(type, { id: t.string(), [type]: t.string() })));
const banned = Array.from({ length: 300 }, (_, n) => ({ pattern: `[a-z]+[0-9]{${1 + (n % 9)}}[A-F]{${1 + (n % 31)}}` }));
const length = t.object({ length: t.integer() });

kind({
  name: "hostile",
  state: t.nullable(length),
  initial: null,
  commands: {
    tree: t.object({ body: block }, { $defs: { block: tree } }),
    flat: t.object({ body: t.union([t.string(), t.array(flat)]) }),
    patterns: t.object({ text: t.string({ not: { anyOf: banned } }) }),
    chain: length,
    "chain-later": length,
    find: t.object({ text: t.string(), word: t.string() }),
    sort: t.object({}),
    fill: t.object({}),
    score: t.object({ player: t.string() }),
  },
  events: { planned: length },
  decide: {
    tree: () => ({}),
    flat: () => ({}),
    patterns: () => ({}),
    chain(_, body) {
      let numbers = [1, 2].values();
      for (let step = 0; step < body.length; step++) numbers = numbers.filter(Boolean);
      return { reply: numbers.toArray() };
    },
    "chain-later": (_, data) => ({ events: [{ type: "planned", data }] }),
    find: (_, { text, word }) => ({ reply: text.includes(word) }),
    sort: () => ({ reply: Object.assign([], { length: 2 ** 32 - 1 }).sort().length }),
    fill() {
      for (const all = []; ; ) all.push(new Uint8Array(1 << 20));
    },
    score(_, { player }) {
      const players = {};
      (players[player] ??= {}).chess = 3;
      return { reply: players };
    },
  },
  evolve: { planned: (_, data) => data },
  due: (body) => body && { at: 0, command: "chain", body },
});
