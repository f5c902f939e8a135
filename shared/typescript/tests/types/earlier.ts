// Programs from before the client checked fields and reasons, with the types that `berth types` wrote then. They must keep compiling.

import { connect } from "../../src/index.js";
import type * as Types from "../../src/index.js";

interface Kinds {
  cart: {
    state: { status: "open" | "paid"; tags: string[]; address: { city: string } };
    reply: null;
    commands: { add: { sku: string }; checkout: { [key: string]: never } };
    events: { added: { sku: string } };
  };
  seat: { state: { guest: string }; reply: unknown; commands: { hold: { guest: string } }; events: {} };
}

const berth = connect<Kinds>({ url: "" });

// Fields that the types do not know
berth.query("cart", { where: [["addedLater", "eq", 1], ["tags", "eq", 1]], order: "-other" });
berth.totals("seat", { group: ["row"] });
berth.cart("a").add({ sku: "" }, { until: [["addedLater", "eq", 1]] });
export const unlisted = (await berth.cart("a").checkout()).rejected === "anything";

// Generic in the field
export const by = <Field extends string>(field: Field) => [
  berth.query("cart", { where: [[field, "eq", 1], ["status", "eq", 1]], order: field }),
  berth.queryAll("cart", { where: [[`address.${field}`, "in", [1]]], order: `-${field}` }),
  berth.watchQuery("cart", { order: field }, () => {}),
  berth.totals("cart", { group: [field], sum: [field] }),
  berth.watchTotals("cart", { max: [field] }, () => {}),
  berth.createEntity("cart", "checkout", {}, { until: [[field, "eq", 1]] }),
  berth.cart("a").get({ until: [[field, "eq", 1]] }),
  berth.cart("a").checkout({}, { until: [[field, "eq", 1]] }),
];

// Generic in the kind
export const open = <All extends Types.KindsShape<All>, Name extends keyof All & string>(
  client: Types.Berth<All>,
  kind: Name,
  field: keyof All[Name]["state"] & string,
) => [
  client.query(kind, { where: [["status", "eq", "open"], [field, "eq", 1]], order: "-total" }),
  client.queryAll(kind, { order: field }),
  client.watchQuery(kind, { order: "total" }, () => {}),
  client.totals(kind, { group: ["status", field] }),
  client.watchTotals(kind, { sum: ["total"] }, () => {}),
  client.entity(kind, "a").get({ until: [["status", "eq", "open"]] }),
];
export const first = <All extends Types.KindsShape<All>>(client: Types.Client<All>, kind: keyof All & string) =>
  client.query(kind, { order: "total" });
export const loose = <All extends Types.AnyKinds>(client: Types.Client<All>, kind: keyof All & string) =>
  client.query(kind, { order: "total" });
export const some = <Name extends keyof Kinds>(kind: Name) => berth.query(kind, { where: [["status", "eq", 1]], order: "guest" });
export const create = <All extends Types.KindsShape<All>, Name extends keyof All & string, Command extends keyof All[Name]["commands"] & string>(
  client: Types.Client<All>,
  kind: Name,
  command: Command,
  body: All[Name]["commands"][Command],
) => client.createEntity(kind, command, body, { until: [["status", "eq", "done"]] });
export const paid = <Kind extends Types.KindShape>(entity: Types.Entity<Kind>) => entity.get({ until: [["status", "eq", "paid"]] });
export const own = <Kind extends Kinds["cart"]>(entity: Types.EntityMethods<Kind>) => entity.get({ until: [["other", "eq", 1]] });
export const run = <Kind extends Types.KindShape, Name extends keyof Kind["commands"] & string>(
  entity: Types.EntityMethods<Kind>,
  command: Name,
  rest: Parameters<typeof entity.execute<Name>>,
) => [command, entity.execute<Name>(...rest)];

// Results that a program makes or passes on
export const refuse = <Kind extends Types.KindShape>(): Types.Result<Kind> => ({ ok: false, rejected: "mine", detail: "", idempotencyKey: "" });
export const pass = <Kind extends Types.KindShape>(rejected: Types.Rejected): Types.Result<Kind> => rejected;
export const convert = <From extends Types.KindShape, To extends Types.KindShape>(result: Types.Result<From>): Types.Result<To> | null =>
  result.ok ? null : result;
export const isFull = <Kind extends Types.KindShape>(result: Types.Result<Kind>) => result.rejected === "full" || result.rejected?.length;

// Wrappers, and the methods as values
declare const log: (query?: Types.Query | Types.TotalsQuery | Types.CommandOptions) => void;
export const logged: Types.Client<Kinds> = {
  ...berth,
  query: (kind, query) => (log(query), berth.query(kind, query)),
  totals: (kind, query) => (log(query), berth.totals(kind, query)),
};
export const wrap = <All extends Types.KindsShape<All>>(client: Types.Client<All>): Types.Client<All> => ({
  ...client,
  query: (kind, query) => (log(query), client.query(kind, { ...query, order: "total" })),
});
export const totals: (kind: "cart", query: Types.TotalsQuery) => Promise<Types.Totals> = berth.totals;
export const add: (body: { sku: string }, options?: Types.CommandOptions) => Promise<Types.Result> = berth.cart("a").add;
export const fake: Types.Entity<Kinds["cart"]>["add"] = async (_, options?: Types.CommandOptions) => (log(options), refuse());
export const asked: Parameters<typeof berth.query<"cart">>[1] = { order: "any" };
export const widened: Pick<Types.EntityMethods, "get" | "watch" | "delete"> = berth.cart("a");
export const inferred: Promise<Types.Snapshot<Kinds["cart"]> | null> = paid(berth.cart("a"));
