// A customer with a verified, unique e-mail address. The id is the subject of the customer's token.

import { allow, kind, reject, t } from "berth";
import { STAFF, mail, nothing } from "./shared.ts";

const MINUTE = 60_000;
const text = t.nullable(t.string());

export default kind({
  name: "customer",
  state: t.object({ status: t.string(), email: text, wanted: text, unverified: text, code: text, mailed: t.integer() }),
  initial: { status: "", email: null, wanted: null, unverified: null, code: null, mailed: 0 },
  access: [allow.run(["register", "verify"], "id"), allow.read("id"), allow.read(STAFF)],
  shownState: ["status", "email"],
  unique: [{ field: "email", claimedFrom: "wanted", answer: "claimed" }],
  endpoints: ["mail"],
  commands: {
    register: t.object(
      { email: t.string({ maxLength: 254, pattern: "^[!-?A-~]+@[A-Za-z0-9.-]+$" }) },
      { description: "Registers an address, and mails a code to it. The id of a customer is the name of the user." },
    ),
    verify: t.object(
      { code: t.string() },
      { description: "Confirms the address with the code from the mail. Only then can the customer order." },
    ),
    claimed: t.object({ outcome: t.outcome() }),
    confirm: nothing,
  },
  internal: ["claimed", "confirm"],
  events: {
    mailed: t.object({ email: t.string(), code: t.string(), at: t.integer() }),
    verified: nothing,
    registered: nothing,
    refused: nothing,
  },
  rejections: ["too-soon", "wrong-code", "not-verified"],

  decide: {
    register(customer, body, { now, randomId }) {
      if (now < customer.mailed + MINUTE) return reject("too-soon", "wait a minute for another code");
      const [email, code] = [body.email.toLowerCase(), randomId()];
      return {
        events: [{ type: "mailed", data: { email, code, at: now } }],
        calls: [mail(email, "Your verification code", code)],
      };
    },
    verify: (customer, { code }, { now }) =>
      code === customer.code && now < customer.mailed + 60 * MINUTE
        ? { events: [{ type: "verified" }] }
        : reject("wrong-code", "the code is wrong or has expired"),
    claimed: (_, { outcome }) => ({ events: [{ type: outcome.rejected ? "refused" : "registered" }] }),
    confirm: ({ email }) => (email === null ? reject("not-verified", "verify an e-mail address first") : {}),
  },

  evolve: {
    mailed: (customer, { email, code, at }) => ({
      ...customer,
      status: "pending",
      unverified: email,
      code,
      mailed: at,
    }),
    verified: (customer) => ({ ...customer, wanted: customer.unverified, unverified: null, code: null }),
    registered: (customer) => ({ ...customer, status: "active", email: customer.wanted, wanted: null }),
    refused: (customer) => ({ ...customer, status: "taken", wanted: null }),
  },
});
