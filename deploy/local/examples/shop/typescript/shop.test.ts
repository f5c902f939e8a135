// Each kind by itself, without a cluster.

import { equal, scenario, start, test } from "berth/test";
import cart from "./cart.ts";
import customer from "./customer.ts";
import delivery from "./delivery.ts";
import order from "./order.ts";
import product from "./product.ts";
import room from "./room.ts";
import { settings } from "./settings.ts";

const MINUTE = 60_000;
const DAY = 24 * 60 * MINUTE;
const PAYMENT = settings.paymentSeconds * 1000;
const STAFF = { roles: ["staff"] };
const REFUND = { path: "/refunds", body: { order: "17" }, key: "refund-17", answer: "refunded" };

const registered = () => scenario(customer, "ann").asUser("ann").when("register", { email: "Ann@example.com" });
const restock = (id: string, quantity: number) => ({ kind: "product", id, command: "restock", body: { quantity } });
const response = (status: number, body = {}) => ({ response: { status, body } });
const ordering = (id = "17") => scenario(order, id).asUser("ann");
/** An order that has reserved a cup, and waits for the tea. */
const reserving = () =>
  ordering()
    .when("checkout", { card: "visa" })
    .whenAnswered("confirmed", { accepted: null })
    .whenAnswered("listed", { accepted: { cup: 1, sencha: 2 } })
    .whenAnswered("reserved", { accepted: 300 });
const charging = () => reserving().whenAnswered("reserved", { accepted: 900 });

test("only verified addresses are claimed", () => {
  const ann = registered();
  const code = ann.state.code ?? "";
  ann
    .thenClaimed([])
    .thenSees({ status: "pending", email: null })
    .thenSeesEvents(["berth-hidden"])
    .when("verify", { code: "guess" })
    .thenRejected("wrong-code")
    .when("verify", { code })
    .thenClaimed(["ann@example.com"])
    .whenAnswered("claimed", { accepted: null })
    .thenSees({ status: "active", email: "ann@example.com" })
    .whenDeleted()
    .thenForbidden()
    .as("key:server")
    .whenDeleted()
    .thenReleased(["ann@example.com"]);
});

test("codes are rationed and expire", () => {
  const ann = registered();
  const code = ann.state.code ?? "";
  ann
    .when("register", { email: "ann@example.org" })
    .thenRejected("too-soon")
    .whenTimePasses(60 * MINUTE)
    .when("verify", { code })
    .thenRejected("wrong-code")
    .when("register", { email: "ann@example.org\nbcc: eve@example.com" })
    .thenInvalid("/email");
});

test("only staff change products", () => {
  scenario(product)
    .asUser("ann")
    .when("restock", { quantity: 2 })
    .thenForbidden()
    .asUser("sam", STAFF)
    .when("restock", { quantity: 2 })
    .thenRejected("no-name")
    .when("describe", { name: "Sencha", cents: 450, tags: ["tea"] })
    .when("restock", { quantity: 3 })
    .when("reserve", { quantity: 1 })
    .thenUnknownCommand()
    .whenMessage("order/a", "reserve", { quantity: 2 })
    .thenReply(900)
    .whenMessage("order/b", "reserve", { quantity: 2 })
    .thenRejected("out-of-stock");
});

test("carts expire after their last change", () => {
  scenario(cart)
    .when("set", { product: "sencha", quantity: 1 })
    .whenTimePasses(DAY / 2)
    .when("set", { product: "sencha", quantity: 2 })
    .thenTimerAt(start + DAY / 2 + DAY)
    .whenTimePasses(DAY)
    .thenDeleted()
    .thenNoTimer();
});

test("carts refuse what orders cannot handle", () => {
  const filled = Array.from({ length: 20 }, (_, place) => ({ product: `${place}`, quantity: 1, expires: start + DAY }));
  scenario(cart)
    .given(filled.map((data) => ({ type: "set", data })))
    .when("set", { product: "", quantity: 1 })
    .thenRejected("bad-product")
    .when("set", { product: "7", quantity: 2 })
    .when("set", { product: "constructor", quantity: 1 })
    .thenRejected("full");
});

test("staff read a room after joining", () => {
  scenario(room)
    .asUser("ann")
    .when("open")
    .when("say", { text: "Where is my tea?" })
    .asUser("sam")
    .when("join")
    .thenForbidden()
    .asUser("sam", STAFF)
    .thenSeesNothing()
    .when("join")
    .thenSeesEvents(["joined", "said", "joined"]);
});

test("rooms refuse odd ids, joining first, and long texts", () => {
  scenario(room, "see http://example.com").asUser("eve").when("open").thenRejected("bad-room");
  scenario(room).asUser("sam", STAFF).when("join").thenRejected("no-room");
  scenario(room)
    .when("say", { text: "ä".repeat(2001) })
    .thenRejected("too-long");
});

test("a delivery arrives every day", () => {
  scenario(delivery, "daily")
    .whenStarted()
    .thenMessages([])
    .whenTimePasses(2 * DAY)
    .thenMessages([restock("sencha", 5), restock("sencha", 5)]);
});

test("an order charges the reserved prices", () => {
  const body = { order: "17", cents: 1200, card: "visa" };
  charging()
    .thenCalls([{ method: "POST", path: "/charges", body, key: "charge-17", deadline: start + PAYMENT }])
    .whenCallEnds("charged", response(200))
    .thenSees({ status: "paid", reason: null, customer: "jwt:ann", items: { cup: 1, sencha: 2 }, cents: 1200 });
});

test("checkout refuses what could not be paid", () => {
  ordering().when("checkout", { card: "visa", customer: "jwt:bob" }).thenRejected("bad-customer");
  for (const customer of ["ann", `jwt:${"a".repeat(2000)}`]) {
    ordering().as("key:server").when("checkout", { card: "visa", customer }).thenRejected("bad-customer");
  }
  ordering("größe").when("checkout", { card: "visa" }).thenRejected("bad-order");
  charging().as("key:ann").when("checkout", { card: "visa" }).thenRejected("bad-order");
});

test("a missing product releases the others", () => {
  const failed = reserving().whenAnswered("reserved", { rejected: "out-of-stock" });
  equal(failed.thenCalls([]).thenMessages([restock("cup", 1)]).state.status, "rejected");
});

test("a failed charge releases the stock", () => {
  for (const result of [response(402), "unsent" as const]) {
    const failed = charging().whenCallEnds("charged", result).thenCalls([]);
    equal(failed.thenMessages([restock("cup", 1), restock("sencha", 2)]).state.status, "unpaid");
  }
});

test("an inquiry finds a lost charge", () => {
  const found = charging()
    .whenCallEnds("charged", { unknown: {} })
    .thenCalls([{ method: "GET", path: "/charges/17" }])
    .whenCallEnds("inquired", response(200, { status: "charged" }));
  equal(found.state.status, "paid");
});

test("a refund outlasts an outage", () => {
  const refunded = charging()
    .whenTimePasses(PAYMENT)
    .whenCallEnds("inquired", response(404))
    .thenMessages([restock("cup", 1), restock("sencha", 2)])
    .thenCalls([REFUND])
    .whenCallEnds("refunded", response(400))
    .whenTimePasses(settings.retrySeconds * 1000)
    .thenCalls([REFUND])
    .as("key:server")
    .whenDeleted()
    .thenRejected("not-deletable")
    .whenCallEnds("refunded", response(200, { status: "refunded" }));
  equal(refunded.state.status, "refunded");
});
