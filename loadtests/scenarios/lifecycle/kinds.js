// The kinds of the crossing test. One file serves all releases: world.py generates release.js from its class `Release`.
//
//   org ── org.order ── org.order.item     Work is pending on the order.
//      ├── org.ledger                      The order posts to it with `run`, which it may reject.
//      └── org.memo                        Only an extended release has it.
import { allow, kind, reject, t } from "berth";
import release from "./release.js";

const YEAR = 365 * 24 * 3600_000;
const CALL_TIME = 20 * 3600_000;
const MEMBER = { in: "@org.members" };
const texts = t.array(t.string());
const anything = t.record(t.any());
const extended = (fields) => (release.is_extended ? fields : {});
const address = t.object({ street: t.string(), ...extended({ floor: t.integer({ default: 0 }) }) });

const change = (data, type = "spread") => ({ events: [{ type, data }] });
const note = (state, token, more = {}) => change({ notes: [...state.notes, token], ...more });
const without = (record, key) => Object.fromEntries(Object.entries(record).filter(([name]) => name !== key));
const post = ({ id, run }, body) => run({ kind: "org.ledger", id: `${id.split("/")[0]}/1`, command: "post", body });

const holdersOf = ({ query }, token) => query("org.order.item", "slot", { where: { slot: token } }).map((row) => row.id);

/** Notes the token in the item that has it as its slot. An attempt before that posts to the ledger, and must be undone. */
function noteInHolder(context, token) {
  for (const id of holdersOf(context, token)) {
    const attempt = (command) => context.tryRun({ kind: "org.order.item", id, command, body: { token } });
    if (attempt("regret").rejected === "regretted") attempt("note");
  }
}

/** Parks the present message until the test moves the clock. */
function failBefore(time, now) {
  if (now < time) throw new Error("it is too early");
}

/** A state with only the fields that `known` has, as an `evolve` makes it that names each field. */
const rebuild = (known, state) => Object.fromEntries(Object.keys(known).map((name) => [name, state[name]]));

/** Defines a kind with the commands that all share. `notes` has the token of each piece of work that has taken effect. */
function define(name, { state = {}, initial: own = {}, commands = {}, decide: further = {}, events = {}, evolve = {}, ...rest }) {
  const initial = { notes: [], ...own };
  const decide = {
    set: (_, data) => change(data),
    note(old, { token, failsBefore }, { now }) {
      failBefore(failsBefore, now);
      return note(old, token);
    },
    send: (_, { messages }) => ({ ...change({}), messages }),
    run(_, { commands }, { run }) {
      for (const command of commands) run(command);
      return {};
    },
    delete: () => ({ delete: true }),
    erase: (_, { calls = [], messages = [] }) => ({ erase: true, calls: calls.map((call) => ({ ...call, within: CALL_TIME })), messages }),
    ...further,
  };
  const migrate = (old) => {
    if (release.migration === "broken" || old.funds) throw new Error("this state was not foreseen");
    return old;
  };
  const replays = release.migration === "replay" || name === "org.order.item";
  kind({
    name,
    state: t.object({ notes: texts, ...state }),
    initial,
    commands: { ...Object.fromEntries(Object.keys(decide).map((command) => [command, anything])), ...commands },
    events: { spread: anything, rebuilt: anything, mutated: anything, ...events },
    decide,
    evolve: {
      spread: (old, data) => ({ ...old, ...data }),
      rebuilt: (old, data) => ({ ...rebuild(initial, old), ...data }),
      mutated: (old, data) => void Object.assign(old, data),
      ...evolve,
    },
    erasing: ["erase"],
    endpoints: ["provider"],
    ...(rest.access && { shownState: ["notes"], shownEvents: ["spread"], shownPast: true }),
    ...(name.startsWith("org") && release.state_version > 0 && { stateVersion: release.state_version, migrate: replays ? "replay" : migrate }),
    ...rest,
  });
}

const rightsOf = (who) => [allow.read(who), allow.delete(who), allow.run(["erase"], who)];

/** What an order and an item need to make payments, and to ask others. `charging` says for each payment whether it forbids a deletion. */
const payer = {
  state: { charging: t.record(t.boolean()) },
  initial: { charging: {} },
  commands: {
    charged: t.object({ token: t.string(), lockedBefore: t.integer(), result: t.callResult() }),
    replied: t.object({ outcome: t.outcome() }),
  },
  internal: ["charged", "replied"],
  deletable: ({ charging, funds }) => !funds && !Object.values(charging).includes(true),
  decide: {
    pay: ({ charging }, { token, path, isGuarded, lockedBefore }) => ({
      ...change({ charging: { ...charging, [token]: isGuarded } }),
      calls: [{ endpoint: "provider", path, body: { token }, within: CALL_TIME, answer: "charged", fields: { token, lockedBefore } }],
    }),
    charged(state, { token, lockedBefore, result }, context) {
      const isDeclined = result === "unsent" || result.response?.status >= 400;
      if (!isDeclined) post(context, { token, lockedBefore });
      return note(state, token, { charging: without(state.charging, token) });
    },
    replied(state, _, { answer, now }) {
      failBefore(answer.tag.failsBefore, now);
      return note(state, answer.tag.token);
    },
  },
};

// A deployment changes this function, while the text of `due` stays the same.
const delayOf = (timer) => (timer.isDistant && release.edition === 0 ? YEAR : 0);

function due({ timers }) {
  const all = Object.entries(timers).map(([token, timer]) => ({ at: timer.at + delayOf(timer), command: "ring", body: { token } }));
  return all.sort((one, other) => one.at - other.at)[0] ?? null;
}

define("org", {
  state: { members: texts, until: t.nullable(t.integer()) },
  initial: { members: [], until: null },
  access: rightsOf({ in: "members" }),
  expiresAt: ({ until }) => until,
});

define("org.ledger", {
  decide: {
    post: (ledger, { token, lockedBefore }, { now }) => (now < lockedBefore ? reject("locked") : note(ledger, token)),
    find: (_, { token }, context) => ({ reply: holdersOf(context, token) }),
  },
});

if (release.has_orders) {
  const optionalText = t.nullable(t.string());
  define("org.order", {
    ...payer,
    state: {
      ...payer.state,
      funds: t.integer(),
      timers: anything,
      code: optionalText,
      wanted: optionalText,
      grantAt: t.integer(),
      address,
      ...extended({ deposit: t.integer({ default: 0 }) }),
    },
    initial: {
      ...payer.initial,
      funds: 0,
      timers: {},
      code: null,
      wanted: null,
      grantAt: 0,
      address: { street: "", ...extended({ floor: 0 }) },
      ...extended({ deposit: 0 }),
    },
    commands: { ...payer.commands, claimed: t.object({ outcome: t.outcome() }) },
    internal: [...payer.internal, "claimed", "ring"],
    // A replay must also accept the events of the first release.
    events: { shipped: t.object({ address: t.object({ street: t.string(), ...extended({ floor: t.optional(t.integer()) }) }) }) },
    evolve: { shipped: (order) => order },
    reply: t.nullable(address),
    unique: [{ field: "code", claimedFrom: "wanted", answer: "claimed" }],
    access: [...rightsOf(MEMBER), ...(release.edition === 0 ? [allow.read({ claim: "role", value: "guest" })] : [])],
    ...extended({ due }),
    decide: {
      ...payer.decide,
      schedule: ({ timers }, { token, ...timer }) => change({ timers: { ...timers, [token]: timer } }),
      ring(order, { token }, context) {
        const { lockedBefore, queries } = order.timers[token];
        if (queries) noteInHolder(context, token);
        if (lockedBefore) post(context, { token, lockedBefore });
        return note(order, token, { timers: without(order.timers, token) });
      },
      search(order, { token }, context) {
        noteInHolder(context, token);
        return note(order, token);
      },
      claimed(order, { outcome }, { now }) {
        failBefore(order.grantAt, now);
        return outcome.rejected ? change({ wanted: null }) : note(order, order.wanted, { code: order.wanted, wanted: null });
      },
      touch: (_, { style }) => change({}, style),
      // It copies a part of the state into every sort of output.
      ship({ address }, _, { id, run }) {
        run({ kind: "org.order.item", id: `${id}/parcel`, command: "label", body: { address } });
        const messages = [{ kind: "clerk", id: "shipping", command: "label", body: { address } }];
        return { ...change({ address }, "shipped"), reply: address, messages };
      },
    },
  });

  define("org.order.item", {
    ...payer,
    state: { ...payer.state, slot: t.string(), size: t.integer() },
    initial: { ...payer.initial, slot: "", size: 0 },
    // A rollback builds the index anew.
    indexes: [{ name: "slot", on: ["@tenant", "slot"], ...extended({ with: ["size"] }) }],
    commands: { ...payer.commands, label: t.object({ address }) },
    decide: {
      ...payer.decide,
      label: () => ({}),
      regret(_, { token }, context) {
        post(context, { token });
        return reject("regretted");
      },
    },
    access: rightsOf(MEMBER),
  });
}

// It exchanges messages with a family from outside, and keeps their answers.
const clerk = {
  state: { answers: texts },
  initial: { answers: [] },
  commands: { answered: t.object({ outcome: t.outcome() }), label: t.object({ address }) },
  internal: ["answered"],
  decide: {
    answered: ({ answers }, { outcome }) => change({ answers: [...answers, outcome.rejected ?? "accepted"] }),
    label: () => ({}),
  },
};
define("clerk", clerk);
define("session", { ...clerk, forgetAfter: "1m" });

// Its id is free again after every removal.
define("visit", {
  ...clerk,
  state: { ...clerk.state, until: t.nullable(t.integer()) },
  initial: { ...clerk.initial, until: null },
  expiresAt: ({ until }) => until,
});

define("lease", {
  state: { timer: t.nullable(anything), until: t.nullable(t.integer()) },
  initial: { timer: null, until: null },
  decide: { ring: ({ timer }) => ({ ...change({ timer: null }), messages: timer.messages }) },
  due: ({ timer }) => timer && { at: timer.at, command: "ring", body: {} },
  expiresAt: ({ until }) => until,
});

define("cart", {});

if (release.is_extended) {
  define("org.memo", { access: [allow.read("anyone")] });
  define("cart.line", {});
}

// The mirror's source. Its accounts can be so large that a page of the feed ends within a transfer.
define("bank", {});
define("bank.account", {
  state: { cents: t.integer(), padding: t.string() },
  initial: { cents: 0, padding: "" },
  events: { padded: anything },
  evolve: { padded: (account, { bytes }) => ({ ...account, padding: "x".repeat(bytes) }) },
  decide: { pad: (_, data) => change(data, "padded"), add: (account, { cents }) => change({ cents: account.cents + cents }) },
});
