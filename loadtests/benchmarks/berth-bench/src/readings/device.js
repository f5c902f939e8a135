// The device of `berth-bench --readings`. The benchmark writes variant.js.

import { kind, t } from "berth";
import { hasRollup } from "./variant.js";

const place = t.object({ site: t.integer() });
const reading = t.object({ at: t.integer(), wh: t.integer(), watts: t.integer() });
const energy = {
  name: "energy",
  events: ["reported"],
  time: "at",
  numbers: ["wh", "watts"],
  groupBy: ["site"],
  keep: { minute: "2d", hour: "400d" },
};

export default kind({
  name: "device",
  state: place,
  initial: { site: 0 },
  rollups: hasRollup ? [energy] : [],
  commands: { install: place, report: reading },
  events: { installed: place, reported: reading },
  decide: {
    install: (_, data) => ({ events: [{ type: "installed", data }] }),
    report: (_, data) => ({ events: [{ type: "reported", data }] }),
  },
  evolve: { installed: (_, data) => data, reported: (device) => device },
});
