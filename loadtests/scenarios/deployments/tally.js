// The kind that the tests of deployments use. They write the module release.js, so that each deployment differs.

import { kind, t } from "berth";
import { release, stateVersion } from "./release.js";

export default kind({
  name: "tally",
  stateVersion,
  // `shape` is the state version in which the state was written, and `migrations` has those that it was migrated to.
  state: t.object({ shape: t.integer(), total: t.integer(), migrations: t.array(t.integer()) }),
  initial: { shape: stateVersion, total: 0, migrations: [] },
  migrate: (old) => ({ ...old, shape: Math.max(old.shape, stateVersion), migrations: [...old.migrations, stateVersion] }),
  indexes: [{ on: ["shape"], with: ["total"] }],
  commands: { add: t.object({}) },
  events: { added: t.object({}) },
  decide: { add: () => ({ events: [{ type: "added" }], reply: { release } }) },
  evolve: { added: (state) => ({ ...state, total: state.total + 1 }) },
});
