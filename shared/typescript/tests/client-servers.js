// Small servers on loopback for the tests of the TypeScript client.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import http from "node:http";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

/** True if the tests run on the socket. Otherwise they run on HTTP. */
export const onSocket = process.env.BERTH_TRANSPORT === "socket";
/** The options of a test whose script depends on the requests and streams of HTTP. */
export const ofHttp = { skip: onSocket && "client-socket has the rules of the socket" };

/**
 * Serves `handle` on a free port.
 * @param {http.RequestListener} handle
 */
export async function serve(handle) {
  const server = http.createServer(handle).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return { url: `http://127.0.0.1:${port}`, cut: () => server.closeAllConnections(), stop: () => server.close().closeAllConnections() };
}

/** Serves an empty page, and the client's modules beside it. */
export function serveClient() {
  return serve(async (request, response) => {
    const name = /^\/([a-z]+\.js)$/.exec(request.url ?? "")?.[1];
    response.setHeader("content-type", name ? "text/javascript" : "text/html");
    const page = '<!doctype html><link rel="icon" href="data:,">';
    response.end(name ? await readFile(new URL(`../src/${name}`, import.meta.url)) : page);
  });
}

/**
 * A proxy in front of a gateway. `lose` may spoil the response after the gateway has answered, and then returns true.
 * @param {string} gateway
 * @param {(response: http.ServerResponse) => boolean} [lose]
 */
export function serveProxy(gateway, lose = () => false) {
  return serve((request, response) => {
    const { method, headers } = request;
    const upstream = http.request(`${gateway}${request.url}`, { method, headers }, (answer) => {
      if (lose(response)) answer.resume();
      else answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
    });
    upstream.on("error", () => response.destroy());
    response.on("close", () => response.writableFinished || upstream.destroy());
    request.pipe(upstream);
  });
}

/**
 * A network with this round trip in front of a gateway. While it is offline, it refuses connections. With `bytesPerSecond`, each
 * connection is that slow towards the client, and while it `isDeaf`, nothing arrives there.
 * @param {string} gateway
 */
export async function serveNetwork(gateway, roundTripMs = 0, bytesPerSecond = Infinity) {
  /** @type {Set<net.Socket>} */
  const connections = new Set();
  const cut = () => connections.forEach((each) => each.destroy());
  const network = { url: "", target: gateway, isOffline: false, isDeaf: false, bytesDown: 0, cut };
  /** @type {(from: net.Socket, to: net.Socket, isDown: boolean) => void} */
  const pass = (from, to, isDown) => {
    let passing = Promise.resolve();
    const later = (/** @type {() => unknown} */ action) => {
      const delay = sleep(roundTripMs / 2);
      passing = passing.then(() => delay).then(action).then(() => {});
    };
    const write = async (/** @type {Buffer} */ data) => {
      const size = isDown ? Math.min(bytesPerSecond / 20, data.length) : data.length;
      for (let at = 0; at < data.length && !to.destroyed; at += size) {
        if (isDown && network.isDeaf) return;
        if (isDown && bytesPerSecond < Infinity) await sleep((size / bytesPerSecond) * 1000);
        to.write(data.subarray(at, at + size));
      }
    };
    from.on("data", (/** @type {Buffer} */ data) => later(() => write(data)));
    from.on("close", () => later(() => to.destroySoon()));
    from.on("error", () => {});
  };
  const server = net.createServer({ noDelay: true }, (near) => {
    if (network.isOffline) return void near.destroy();
    const far = net.connect({ host: "127.0.0.1", port: Number(new URL(network.target).port), noDelay: true });
    connections.add(near.on("close", () => connections.delete(near)));
    pass(near, far, false);
    pass(far.on("data", ({ length }) => (network.bytesDown += length)), near, true);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {net.AddressInfo} */ (server.address());
  const setOffline = (/** @type {boolean} */ isOffline) => void ((network.isOffline = isOffline) && cut());
  return Object.assign(network, { setOffline, url: `http://127.0.0.1:${port}`, stop: () => void [server.close(), network.cut()] });
}

/**
 * Returns a generator of numbers from 0 to below 1 that depends only on the seed.
 * @param {number} seed
 */
export function seeded(seed) {
  let state = seed;
  return () => (state = (state * 48_271) % 2_147_483_647) / 2_147_483_647;
}
