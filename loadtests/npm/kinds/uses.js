// The kind `use` has a command for each package, which replies with the JSON of its result.

import { kind, t } from "berth";
import { initial, uses } from "../uses.js";

/** @type {(make: (use: Function) => unknown) => any} */
const each = (make) => Object.fromEntries(Object.entries(uses).map(([name, use]) => [name, make(use)]));

export default kind({
  name: "use",
  state: t.any(),
  initial,
  commands: each(() => t.object({})),
  events: {},
  decide: each((use) => (/** @type {unknown} */ state) => ({ reply: JSON.stringify(use(state)) })),
  evolve: {},
});
