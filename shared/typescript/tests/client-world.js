// A real cluster for the tests of the TypeScript client, with a few kinds in TypeScript and signed tokens of end users.

import { generateKeyPairSync, sign } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { connect } from "../src/index.js";
import { onSocket } from "./client-servers.js";
import { startBerth, until } from "../../../loadtests/scenarios/javascript/harness.js";

const [ISSUER, AUDIENCE] = ["https://id.invalid/", "tests"];
const { publicKey, privateKey } = generateKeyPairSync("ed25519");
const folder = mkdtempSync(join(tmpdir(), "berth-world-"));
const keys = join(folder, "keys.json");
writeFileSync(keys, JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), alg: "EdDSA", kid: "k" }] }));
process.on("exit", () => rmSync(folder, { recursive: true }));

export function signedToken(sub, seconds = 3600, claims = {}) {
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const text = `${encode({ alg: "EdDSA", kid: "k" })}.${encode({ iss: ISSUER, aud: AUDIENCE, sub, exp: Math.ceil(Date.now() / 1000) + seconds, ...claims })}`;
  return `${text}.${sign(null, Buffer.from(text), privateKey).toString("base64url")}`;
}

const settings = { issuer: ISSUER, audience: AUDIENCE, jwks_file: keys, default_roles: ["use"], leeway: "0s" };
/** The lines of a gateway's section `auth.jwt` with which it accepts these tokens. */
export const jwt = Object.entries(settings).map(([name, value]) => `${name} = ${JSON.stringify(value)}\n`).join("");

/** `as(user, options)` connects on the transport under test. `stop` also closes those clients. */
export async function startWorld(...args) {
  const config = `[gateway.auth.jwt]\n${jwt}[gateway.caller_limits.users]\ncreations_per_minute = 0\n`;
  const cluster = await startBerth({ config, args: ["--kinds", fileURLToPath(new URL("kinds", import.meta.url)), ...args] });
  const clients = [];
  const as = (user, options) => clients[clients.push(connect({ url: cluster.url, token: signedToken(user), socket: onSocket, ...options })) - 1];
  await until("the kinds", () => as("probe", { socket: false }).query("tile", { order: "place" }));
  const stop = async () => {
    clients.forEach((client) => client.close());
    await cluster.stop();
  };
  return { ...cluster, as, stop, auth: `[auth.jwt]\n${jwt}` };
}
