// Berth's rivals: New-Order and Payment as a Node.js service on PostgreSQL. The obvious one sends a statement for each step of the
// specification. The tuned one prepares its statements, and handles all lines of an order with two.
//
// usage: node service.js obvious|tuned PORT DATABASE_PORT ISSUER AUDIENCE

import { readFileSync } from "node:fs";
import Fastify from "fastify";
import { createLocalJWKSet, jwtVerify } from "jose";
import pg from "pg";
import * as z from "zod";
import { newOrder, payment } from "./bodies.js";

/**
 * @typedef {(text: string, values: unknown[]) => Promise<any[]>} Query
 * @typedef {{ item: number, quantity: number }} Line
 * @typedef {(query: Query, order: number[], lines: Line[]) => Promise<any[]>} Taking `order` has w, d and the order's number.
 */

const [style, port, databasePort, issuer, audience] = process.argv.slice(2);
const isTuned = style === "tuned";
const RATE_UNIT = 10_000;
const keys = createLocalJWKSet(JSON.parse(readFileSync("keys.json", "utf8")));
const database = { host: "127.0.0.1", port: Number(databasePort), user: "bench", database: "postgres" };
const pool = new pg.Pool({ ...database, max: 20, idleTimeoutMillis: 0 });
const server = Fastify();

/** @type {Map<string, string>} The driver prepares a statement that has a name. */
const statementNames = new Map();

/** @type {(text: string) => string | undefined} */
function nameOf(text) {
  if (isTuned && !statementNames.has(text)) statementNames.set(text, `statement${statementNames.size}`);
  return statementNames.get(text);
}

/** @type {(statusCode: number, message: string) => Error} */
const refusal = (statusCode, message) => Object.assign(new Error(message), { statusCode });

/**
 * Serves a transaction to the clerks of its warehouse.
 * @type {(name: string, schema: z.ZodType, work: (query: Query, district: number[], body: any) => Promise<object>) => void}
 */
function serve(name, schema, work) {
  server.post(`/:w/:d/${name}`, async (/** @type {any} */ request) => {
    const token = request.headers.authorization.replace("Bearer ", "");
    const { payload: user } = await jwtVerify(token, keys, { issuer, audience });
    const [body, district] = [schema.parse(request.body), [Number(request.params.w), Number(request.params.d)]];
    const connection = await pool.connect();
    /** @type {Query} */
    const query = async (text, values) => (await connection.query({ name: nameOf(text), text, values })).rows;
    try {
      await connection.query("BEGIN");
      const [clerk] = await query("SELECT 1 FROM clerks WHERE w = $1 AND name = $2", [district[0], user.sub]);
      if (clerk === undefined) throw refusal(403, "forbidden");
      const reply = await work(query, district, body);
      await connection.query("COMMIT");
      return { reply };
    } catch (error) {
      await connection.query("ROLLBACK");
      throw error;
    } finally {
      connection.release();
    }
  });
}

/** @type {(wanted: string) => string} The new values of a stock. */
const afterTaking = (wanted) => `
  quantity = CASE WHEN stocks.quantity - ${wanted} < 10 THEN 91 ELSE 0 END + stocks.quantity - ${wanted},
  ytd = ytd + ${wanted}, orders = orders + 1`;

/** @type {Taking} */
async function takeEach(query, [w, d, number], lines) {
  const taken = [];
  for (const { item, quantity } of lines) {
    const [article] = await query("SELECT item, name, price, description FROM items WHERE item = $1", [item]);
    if (article === undefined) throw refusal(404, "not-found");
    const [stock] = await query(
      `UPDATE stocks SET ${afterTaking("$4")} WHERE w = $1 AND item = $3 RETURNING quantity, infos[$2] AS info, remark`,
      [w, d, item, quantity],
    );
    const amount = quantity * article.price;
    const line = [w, d, number, taken.length + 1, item, quantity, amount, stock.info];
    await query("INSERT INTO lines VALUES ($1, $2, $3, $4, $5, $6, $7, $8)", line);
    taken.push({ ...article, ...stock, amount });
  }
  return taken;
}

const TAKE_ALL = `
  WITH taken AS (
    UPDATE stocks SET ${afterTaking("wanted")}
    FROM unnest($4::int[], $5::int[]) WITH ORDINALITY AS asked (item, wanted, line) JOIN items USING (item)
    WHERE w = $1 AND stocks.item = asked.item
    RETURNING line, asked.item, wanted, wanted * price AS amount, name, price, description, quantity, infos[$2] AS info, remark
  ), entered AS (INSERT INTO lines SELECT $1, $2, $3, line, item, wanted, amount, info FROM taken)
  SELECT item, amount, name, price, description, quantity, remark FROM taken`;

/** @type {Taking} */
async function takeAll(query, order, lines) {
  const items = lines.map((line) => line.item);
  const lock = "SELECT 1 FROM stocks WHERE w = $1 AND item = ANY($2) ORDER BY item FOR UPDATE";
  if ((await query(lock, [order[0], items])).length < items.length) throw refusal(404, "not-found");
  return query(TAKE_ALL, [...order, items, lines.map((line) => line.quantity)]);
}

serve("order", newOrder, async (query, district, body) => {
  const [buyer] = await query(
    "SELECT last, credit, discount, tax FROM customers JOIN warehouses USING (w) WHERE w = $1 AND d = $2 AND c = $3",
    [...district, body.customer],
  );
  const [{ number, tax }] = await query(
    "UPDATE districts SET next = next + 1 WHERE w = $1 AND d = $2 RETURNING next - 1 AS number, tax",
    district,
  );
  const order = [...district, number];
  await query("INSERT INTO orders VALUES ($1, $2, $3, $4, now(), $5)", [...order, body.customer, body.lines.length]);
  await query("INSERT INTO new_orders VALUES ($1, $2, $3)", order);
  // All transactions lock stocks in the same order, so none deadlocks.
  const lines = body.lines.toSorted((/** @type {Line} */ one, /** @type {Line} */ other) => one.item - other.item);
  const taken = await (isTuned ? takeAll : takeEach)(query, order, lines);
  const sum = taken.reduce((before, line) => before + line.amount, 0);
  const total = Math.round(sum * (1 - buyer.discount / RATE_UNIT) * (1 + (buyer.tax + tax) / RATE_UNIT));
  const shown = taken.map(({ item, name, price, quantity, description, remark }) => {
    const isOriginal = description.includes("ORIGINAL") && remark.includes("ORIGINAL");
    return { item, name, price, left: quantity, brand: isOriginal ? "B" : "G" };
  });
  return { number, last: buyer.last, credit: buyer.credit, total, lines: shown };
});

/** @type {(query: Query, district: number[], last: string) => Promise<number>} The middle one of those with a last name. */
async function customerNamed(query, district, last) {
  const all = await query("SELECT c FROM customers WHERE w = $1 AND d = $2 AND last = $3 ORDER BY first", [
    ...district,
    last,
  ]);
  return all[Math.floor((all.length - 1) / 2)].c;
}

serve("pay", payment.extend({ customer: z.int().or(z.string()) }), async (query, [w, d], { customer, amount }) => {
  const c = typeof customer === "string" ? await customerNamed(query, [w, d], customer) : customer;
  const [state] = await query(
    `UPDATE customers SET balance = balance - $4, ytd = ytd + $4, payments = payments + 1,
       notes = CASE WHEN credit = 'BC' THEN left($5 || notes, 500) ELSE notes END
     WHERE w = $1 AND d = $2 AND c = $3 RETURNING first, last, address, credit, discount, balance`,
    [w, d, c, amount, `${w}/${d}/${c} ${amount} `],
  );
  const [district] = await query(
    "UPDATE districts SET ytd = ytd + $3 WHERE w = $1 AND d = $2 RETURNING name, address",
    [w, d, amount],
  );
  // Ten terminals wait for this row, so it is locked as late as possible.
  const [warehouse] = await query("UPDATE warehouses SET ytd = ytd + $2 WHERE w = $1 RETURNING name, address", [
    w,
    amount,
  ]);
  const place = `${warehouse.name}    ${district.name}`;
  await query("INSERT INTO payments VALUES ($1, $2, $3, now(), $4, $5)", [w, d, c, amount, place]);
  return { warehouse, district, state };
});

server.get("/readyz", () => ({}));
await server.listen({ host: "127.0.0.1", port: Number(port) });
