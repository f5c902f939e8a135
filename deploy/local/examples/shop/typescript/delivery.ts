// The daily job, which starts by itself. It adds the goods of a standing order to the stock.

import { cron, kind, t } from "berth";
import { settings } from "./settings.ts";
import { nothing, restock } from "./shared.ts";

const schedule = cron(settings.deliverySchedule);

export default kind({
  name: "delivery",
  state: t.nullable(t.integer()),
  initial: null,
  start: [{ id: "daily", command: "run" }],
  commands: { run: nothing },
  internal: ["run"],
  events: { scheduled: t.object({ next: t.integer() }) },
  decide: {
    run: (due, _, { now }) => ({
      events: [{ type: "scheduled", data: { next: schedule.next(now) } }],
      messages: due === null ? [] : restock(settings.delivery),
    }),
  },
  evolve: { scheduled: (_, { next }) => next },
  due: (at) => (at === null ? null : { at, command: "run" }),
});
