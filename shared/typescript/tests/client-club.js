// A real cluster with the chat of chat/club.ts, whose kinds a test can deploy again with changes.

import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { connect } from "../src/index.js";
import { serveNetwork } from "./client-servers.js";
import { jwt, signedToken } from "./client-world.js";
import { programs, startBerth, startCluster, until } from "../../../loadtests/scenarios/javascript/harness.js";

export const [ROOM, POST] = ["club.room", "club.room.post"];
const SOURCE = readFileSync(new URL("chat/club.ts", import.meta.url), "utf8");
/** Changes of the kinds, for `deploy`. */
export const SHORT_TEXTS = ["TEXT_LENGTH_MAX = 9000", "TEXT_LENGTH_MAX = 100"];
export const NO_PLACES = [', { on: ["@parent", "place"] }', ""];

export const postsOf = (room, limit, order = "-place") => ({ where: [["@parent", "eq", room]], order, limit, states: true });

/** With more than one node, each is a process of its own. */
export async function startClub({ nodes = 1, origin = "http://127.0.0.1:1" } = {}) {
  const settings = (at) => `[${at}auth.jwt]\n${jwt}[${at}caller_limits.users]\ncreations_per_minute = 0\n`;
  const cluster = await (nodes === 1
    ? startBerth({ config: settings("gateway."), args: ["--scripts", "--cors-origin", origin] })
    : startCluster({ nodes, shards: 1, node: "[scripts]\nenabled = true", gateway: `cors_origins = ["${origin}"]\n${settings("")}` }));
  const [folder, stops] = [mkdtempSync(join(tmpdir(), "berth-club-")), []];
  const deploy = ([from, to] = ["", ""], ...options) => {
    writeFileSync(join(folder, "club.ts"), SOURCE.replace(from, to));
    return promisify(execFile)(join(programs, "berth"), ["deploy", folder, "--url", cluster.admin, ...options]);
  };
  const as = (user, options) => {
    const client = connect({ url: cluster.url, token: signedToken(user), ...options });
    stops.push(client.close);
    return client;
  };
  await until("the deployment", () => deploy());
  const cy = as("cy", { socket: false, deadlineMs: 60_000 });
  await until("the club", () => cy.club("c").found({ members: ["jwt:ann", "jwt:bob", "jwt:cy"] }, { idempotencyKey: "found" }));
  let rooms = 0;
  return {
    ...cluster,
    as,
    deploy,
    rollBack: () => promisify(execFile)(join(programs, "berth"), ["rollback", "--url", cluster.admin]),
    /** Opens a room with so many posts of a third member. */
    async room(count = 0, text = "earlier") {
      const id = `c/room-${(rooms += 1)}`;
      await cy.entity(ROOM, id).open();
      const write = (said = text) => cy.createEntity(POST, "write", { text: said }, { prefix: `${id}/` });
      for (let done = 0; done < count; done += 10) await Promise.all(Array.from({ length: Math.min(count - done, 10) }, () => write()));
      const lift = (post, place) => cy.entity(POST, post).lift({ place });
      return { id, prefix: `${id}/`, write, lift, stored: async (order = "number") => (await cy.query(POST, postsOf(id, 1000, order))).entities };
    },
    async network(context, ...limits) {
      const network = await serveNetwork(cluster.url, ...limits);
      context.after(network.stop);
      return network;
    },
    async stop() {
      stops.forEach((stop) => stop());
      rmSync(folder, { recursive: true });
      await cluster.stop();
    },
  };
}
