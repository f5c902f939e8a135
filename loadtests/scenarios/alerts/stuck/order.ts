// A kind for test_outages.py, whose work stays pending. Its call finds no provider, and its message is for a command that throws.

import { kind, t } from "berth";

const nothing = t.object({});

export default kind({
  name: "order",
  state: t.integer(),
  initial: 0,
  endpoints: ["provider"],
  commands: { open: nothing, charge: nothing, notify: nothing, fail: nothing },
  events: { changed: nothing },
  decide: {
    open: () => ({ events: [{ type: "changed" }] }),
    charge: () => ({ events: [{ type: "changed" }], calls: [{ endpoint: "provider", body: {} }] }),
    notify: () => ({ events: [{ type: "changed" }], messages: [{ kind: "order", id: "other", command: "fail" }] }),
    fail() {
      throw new Error("this command always fails");
    },
  },
  evolve: { changed: (changes) => changes + 1 },
});
