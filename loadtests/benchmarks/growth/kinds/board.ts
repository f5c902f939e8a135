// A large state, and the usual ways in which TypeScript changes one.

import { allow, kind, t } from "berth";

const item = t.object({ id: t.string(), text: t.string(), x: t.integer() });
const board = t.object({ title: t.string(), items: t.array(item), shapes: t.record(item), members: t.array(t.string()) });
const which = t.object({ id: t.string() });
const emit = (type: string) => (_: unknown, data: unknown) => ({ events: [{ type, data }] });

export default kind({
  name: "board",
  state: board,
  initial: { title: "", items: [], shapes: {}, members: [] },
  access: [allow.read({ in: "members" }), allow.run(["move"], { in: "members" })],
  shownState: ["title"],
  commands: { put: board, move: which, tick: which, sort: which, sum: which, spread: which, rotate: which },
  events: { put: board, moved: which, ticked: which, sorted: which, summed: which, spread: which, rotated: which },
  decide: {
    put: emit("put"),
    move: emit("moved"),
    tick: ({ items }, data) => ({ events: items.some(({ id }) => id === data.id) ? [{ type: "ticked", data }] : [] }),
    sort: emit("sorted"),
    sum: emit("summed"),
    spread: emit("spread"),
    rotate: emit("rotated"),
  },
  evolve: {
    put: (_, data) => data,
    moved: (state, { id }) => void state.shapes[id].x++,
    ticked: (state, { id }) => ({ ...state, items: state.items.map((it) => (it.id === id ? { ...it, x: it.x + 1 } : it)) }),
    sorted: (state) => ({ ...state, items: state.items.toSorted((one, other) => one.x - other.x) }),
    summed: (state) => ({ ...state, title: `${Object.values(state.shapes).reduce((sum, { x }) => sum + x, 0)}` }),
    spread: (state, { id }) => ({ ...state, shapes: { ...state.shapes, [id]: { ...state.shapes[id], x: state.shapes[id].x + 1 } } }),
    rotated: (state) => void state.items.push(state.items.shift()),
  },
});
