// A number that may not fall below 0.

import { kind, reject, t } from "berth";

export default kind({
  name: "tally",
  state: t.object({ value: t.integer(), label: t.string() }),
  initial: { value: 0, label: "" },
  indexes: [{ on: ["label", "value"] }],
  commands: { add: t.object({ by: t.integer(), label: t.optional(t.string()) }) },
  events: { added: t.object({ by: t.integer(), label: t.string() }) },
  reply: t.integer(),
  rejections: ["negative"],
  decide: {
    add: (tally, { by, label = "" }) =>
      tally.value + by < 0
        ? reject("negative", "the tally would fall below 0")
        : { events: [{ type: "added", data: { by, label } }], reply: tally.value + by },
  },
  evolve: { added: (tally, { by, label }) => ({ value: tally.value + by, label }) },
});
