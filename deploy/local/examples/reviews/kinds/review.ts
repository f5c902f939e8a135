// A review of a product. It is published once the moderation service has allowed its text.

import { kind, reject, t } from "berth";

const submission = t.object({
  product: t.string({ minLength: 1, maxLength: 100 }),
  stars: t.integer({ minimum: 1, maximum: 5 }),
  text: t.string({ maxLength: 2000 }),
});
const nothing = t.object({});

export default kind({
  name: "review",
  state: t.object({
    status: t.enum(["new", "checking", "published", "blocked", "unchecked"]),
    review: t.nullable(submission),
  }),
  initial: { status: "new", review: null },
  endpoints: ["moderation"],

  commands: { submit: submission, checked: t.object({ result: t.callResult() }) },
  internal: ["checked"],
  events: { submitted: submission, published: submission, blocked: nothing, unchecked: nothing },
  rejections: ["submitted-before"],

  decide: {
    submit({ status }, review) {
      if (status !== "new" && status !== "unchecked") return reject("submitted-before", "this review is submitted");
      return {
        events: [{ type: "submitted", data: review }],
        calls: [{ endpoint: "moderation", path: "/verdicts", body: { text: review.text }, answer: "checked" }],
      };
    },
    checked({ review }, { result }) {
      // Without a verdict, the author may submit the review again.
      if (review === null || result.response?.status !== 200) return { events: [{ type: "unchecked" }] };
      if (result.response.body?.allowed !== true) return { events: [{ type: "blocked" }] };
      return { events: [{ type: "published", data: review }] };
    },
  },

  evolve: {
    submitted: (_, review) => ({ status: "checking", review }),
    published: (state) => ({ ...state, status: "published" }),
    blocked: (state) => ({ ...state, status: "blocked" }),
    unchecked: (state) => ({ ...state, status: "unchecked" }),
  },
});
