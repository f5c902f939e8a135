// The whole family, without a cluster.

import { equal, explore, scenario, test, world, type Entities } from "berth/test";
import billing from "./billing.ts";
import comment from "./comment.ts";
import invitation from "./invitation.ts";
import issue from "./issue.ts";
import member from "./member.ts";
import org from "./org.ts";

const ISSUE = "org.issue/acme/1";
const BUG = { project: "ENG", title: "Login fails" };
const claimsOf = (name: string, verified = true) => ({ email: `${name}@example.com`, verified });

const acme = () =>
  world()
    .asUser("ann")
    .when("org/acme", "found", { name: "Acme" })
    .when("org.project/acme/ENG", "create", { name: "Engineering" })
    .when(ISSUE, "open", BUG);
const invite = (name: string, before = acme()) =>
  before
    .asUser("ann")
    .when(`org.invitation/acme/to-${name}`, "send", { email: `${name}@Example.com`, role: "member" })
    .asUser(name, claimsOf(name));
const admit = (name: string, before = acme()) => invite(name, before).when(`org.invitation/acme/to-${name}`, "accept");
const withBob = () => admit("bob");

test("each issue costs a credit, and gets the next number", () => {
  const tracker = acme();
  for (let id = 2; id <= 20; id++) tracker.when(`org.issue/acme/${id}`, "open", BUG);
  tracker.when("org.issue/acme/21", "open", BUG).thenRejected("no-credit");
  equal(tracker.entities.get(issue, "acme/20")?.key, "ENG-20");
  tracker.as("key:payments").when("org.billing/acme/plan", "buy", { seats: 0, credits: 1 });
  equal(tracker.asUser("ann").when("org.issue/acme/21", "open", BUG).entities.get(issue, "acme/21")?.key, "ENG-21");
});

test("a failed issue keeps its credit", () => {
  const { entities } = acme()
    .when("org.issue/acme/2", "open", { ...BUG, project: "OPS" })
    .thenRejected("not-found");
  equal(entities.get(billing, "acme/plan")?.credits, 19);
});

test("invitations need the verified address", () => {
  const accept = ["org.invitation/acme/to-bob", "accept"] as const;
  const { entities } = invite("bob")
    .asUser("eve", claimsOf("eve"))
    .when(...accept)
    .thenRejected("forbidden")
    .asUser("eve", claimsOf("bob", false))
    .when(...accept)
    .thenRejected("forbidden")
    .asUser("bob", claimsOf("bob"))
    .when(...accept);
  equal(entities.get(org, "acme")?.members, ["jwt:ann", "jwt:bob"]);
  equal(entities.all(invitation), []);
});

test("an invitation waits for a free seat", () => {
  invite("dan", admit("cy", withBob()))
    .when("org.invitation/acme/to-dan", "accept")
    .thenRejected("no-seat")
    .asUser("cy")
    .when("org/acme", "leave")
    .asUser("dan", claimsOf("dan"))
    .when("org.invitation/acme/to-dan", "accept");
});

test("a removed member changes nothing", () => {
  withBob()
    .when(ISSUE, "edit", { status: "doing" })
    .asUser("ann")
    .when("org/acme", "remove", { user: "jwt:bob" })
    .asUser("bob")
    .when(ISSUE, "edit", { status: "done" })
    .thenRejected("forbidden");
});

test("a former member gets no issues, until invited back", () => {
  const assign = [ISSUE, "edit", { assignee: "acme/bob" }] as const;
  const tracker = withBob().when("org/acme", "leave").asUser("ann");
  admit("bob", tracker.when(...assign).thenRejected("no-member")).when(...assign);
});

test("only admins manage, and one always stays", () => {
  withBob()
    .when("org/acme", "appoint", { user: "jwt:bob", role: "admin" })
    .thenRejected("forbidden")
    .asUser("ann")
    .when("org/acme", "leave")
    .thenRejected("last-admin")
    .when("org/acme", "appoint", { user: "jwt:ann", role: "member" })
    .thenRejected("last-admin")
    .when("org/acme", "appoint", { user: "jwt:bob", role: "admin" })
    .when("org/acme", "leave");
});

test("only its author retracts a comment", () => {
  const own = "org.issue.comment/acme/1/1";
  const tracker = withBob().when(own, "write", { text: "Me too" });
  tracker.asUser("ann").when(own, "retract").thenRejected("forbidden").asUser("bob").when(own, "retract");
  equal(tracker.entities.all(comment), []);
});

test("a closed organization leaves nothing, not even its name", () => {
  const tracker = acme().when("org.issue.comment/acme/1/1", "write", { text: "Bye" }).when("org/acme", "close");
  const { entities } = tracker.asUser("eve").when("org/acme", "found", { name: "Mine" }).thenRejected("forbidden");
  equal([...entities.all(issue), ...entities.all(comment), ...entities.all(member)], []);
});

test("members see no billing", () => {
  scenario(billing, "acme/plan")
    .givenRelative("org/acme", { name: "Acme", members: ["jwt:ann", "jwt:bob"], admins: ["jwt:ann"] })
    .when("buy", { seats: 2, credits: 5 })
    .asUser("bob")
    .thenSeesNothing()
    .asUser("ann")
    .thenSees({ seats: 2, credits: 5 });
});

/** Whether the profiles are those of the members. */
function hasProfiles(entities: Entities): boolean {
  const users = entities.all(member).map(([, { user }]) => user);
  return String(users.toSorted()) === String(entities.get(org, "acme")?.members.toSorted() ?? []);
}

test("members and profiles always agree", () => {
  explore([org, invitation])
    .ids(org, ["acme"])
    .ids(invitation, ["acme/1", "acme/2", "acme/3"])
    .user("ann", claimsOf("ann"))
    .user("bob", claimsOf("bob"))
    .example("send", { email: "bob@example.com", role: "admin" })
    .example("remove", { user: "jwt:bob" })
    .example("appoint", { user: "jwt:bob", role: "admin" })
    .without("close")
    .withoutDeletions()
    .invariant("each member has a profile", hasProfiles)
    .sequences(16)
    .run();
});
