// cuid2 keeps a counter in its module, which goes into each id.

import { createId } from "@paralleldrive/cuid2";
import { kind, t } from "berth";

export default kind({
  name: "ids",
  state: t.null(),
  initial: null,
  commands: { make: t.object({}) },
  events: {},
  decide: { make: () => ({ reply: createId() }) },
  evolve: {},
});
