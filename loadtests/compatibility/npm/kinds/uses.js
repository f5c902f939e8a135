// The kind `use` has a command for each package, which replies with the JSON of its result. The kind `zoned` stores one.

import { kind, t } from "berth";
import { initial, uses } from "../uses.js";

/** @type {(make: (use: Function) => unknown) => any} */
const each = (make) => Object.fromEntries(Object.entries(uses).map(([name, use]) => [name, make(use)]));

kind({
  name: "zoned",
  state: t.string(),
  initial: "",
  commands: { convert: t.object({}) },
  events: { converted: t.object({}) },
  decide: { convert: () => ({ events: [{ type: "converted" }] }) },
  evolve: { converted: () => JSON.stringify(uses.zones(initial)) },
});

export default kind({
  name: "use",
  state: t.any(),
  initial,
  commands: each(() => t.object({})),
  events: {},
  decide: each((use) => (/** @type {unknown} */ state) => ({ reply: JSON.stringify(use(state)) })),
  evolve: {},
});
