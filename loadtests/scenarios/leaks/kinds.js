// The kinds of the test for leaks. They have equal states and commands, and differ in their rules. One file serves all releases:
// the test generates release.js, which has the rules of each kind.
import { allow, kind, t } from "berth";
import release from "./release.js";

const text = t.string();
const roles = { owner: text, members: t.array(text), invited: text };
const values = {
  title: text,
  memo: text,
  card: t.object({ name: text, number: text }),
  lines: t.array(t.object({ item: text, note: text })),
  receipt: text,
};
const noValues = { title: "", memo: "", card: { name: "", number: "" }, lines: [], receipt: "" };
const remarks = ["said", "noted", "billed"];

function readRule({ who, state, events }) {
  const rule = allow.read(...who);
  return state.length + events.length > 0 ? rule.shows({ state, events }) : rule;
}

/** `peerKind` is set for a child, and names the kind of the relative that queries can include. */
function define(name, peerKind) {
  const { reads, runner, state, events, is_past_shown: shownPast, state_version: stateVersion } = release[name];
  const peer = t.nullable(peerKind ? t.ref(peerKind) : text);
  const stored = t.object({ ...roles, ...values, peer });
  const tenant = peerKind ? ["@tenant"] : [];

  kind({
    name,
    state: stored,
    initial: { owner: "", members: [], invited: "", peer: null, ...noValues },
    access: [...reads.map(readRule), allow.run(["touch"], runner)],
    shownState: ["owner", "peer", ...state],
    shownEvents: events,
    shownPast,
    // This shows a hidden value to the users who see only one of the two fields.
    ...(stateVersion > 0 && { stateVersion, migrate: (old) => ({ ...old, title: old.memo, memo: old.title }) }),
    indexes: [tenant, [...tenant, "owner"]].flatMap((scope) => [
      ...["title", "memo", "card.number"].map((field) => ({ on: [...scope, field] })),
      { on: [...scope, "@updated"], with: ["peer"] },
    ]),
    commands: { store: t.object({ state: stored, texts: t.record(text) }), touch: t.object({}) },
    events: { stored, touched: t.object({}), ...Object.fromEntries(remarks.map((type) => [type, t.object({ text })])) },
    decide: {
      store: (_, body) => ({
        events: [...remarks.map((type) => ({ type, data: { text: body.texts[type] } })), { type: "stored", data: body.state }],
      }),
      // It creates no entity, so only the server's commands change what the model knows.
      touch: ({ receipt }) => (receipt ? { events: [{ type: "touched" }], reply: receipt } : {}),
    },
    evolve: {
      stored: (_, data) => data,
      ...Object.fromEntries([...remarks, "touched"].map((type) => [type, (same) => same])),
    },
  });
}

define("board");
define("org");
define("org.case", "org.person");
define("org.person", "org.case");
