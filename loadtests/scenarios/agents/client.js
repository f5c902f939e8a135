// The official clients from npm, for `Official` in support.py. The arguments are the client's name, the URL, and an API key or
// `--sign-in USER`.

import { createInterface } from "node:readline";
import * as current from "@modelcontextprotocol/client";
import { Client as EarlierClient } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport as EarlierTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";
import { SignIn } from "./sign-in.js";

const [name, url, key, user] = process.argv.slice(2);
const signIn = key === "--sign-in" ? new SignIn(user) : undefined;
const options = signIn ? { authProvider: signIn } : { requestInit: { headers: { authorization: `Bearer ${key}` } } };
const about = { name, version: "1" };

/** @type {any} */
let client;
/** @type {any} */
let transport;

async function connect() {
  const isEarlier = name === "sdk";
  const mode = name === "client-negotiating" ? "auto" : "legacy";
  client = isEarlier ? new EarlierClient(about) : new current.Client(about, { versionNegotiation: { mode } });
  transport = new (isEarlier ? EarlierTransport : current.StreamableHTTPClientTransport)(new URL(url), options);
  await client.connect(transport);
  return isEarlier ? transport.protocolVersion : client.getNegotiatedProtocolVersion();
}

/**
 * Runs `action` again if it has sent the user to the identity provider.
 * @param {() => Promise<unknown>} action
 */
async function signedIn(action) {
  try {
    return await action();
  } catch (error) {
    const callback = signIn?.takeCallback();
    if (!callback) throw error;
    await transport.finishAuth(name === "sdk" ? callback.get("code") : callback);
    return await action();
  }
}

/** @param {{ do: string, name: string, arguments: object }} asked */
async function run({ do: what, ...call }) {
  if (what === "token") return signIn?.tokens();
  return await (what === "list" ? client.listTools() : client.callTool(call));
}

console.log(JSON.stringify(await signedIn(connect)));
for await (const line of createInterface({ input: process.stdin })) {
  const result = await signedIn(() => run(JSON.parse(line))).catch((error) => ({ thrown: String(error) }));
  console.log(JSON.stringify(result));
}
