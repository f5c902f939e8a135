// Berth's TypeScript client, over HTTP and over its socket. test_protocols.py says what it prints.
//
//   node load.mjs URL PAUSE_SECONDS

import { setTimeout as sleep } from "node:timers/promises";

import { connect } from "../../../../shared/typescript/src/index.js";

const [url, pauseMs] = [process.argv[2], 1000 * Number(process.argv[3])];

let isStopping = false;
process.on("SIGTERM", () => (isStopping = true));

function report(client, outcome, detail) {
  console.log(JSON.stringify([client, outcome, detail]));
}

async function write(name, socket, isSlow) {
  const counter = connect({ url, socket }).entity("counter", name);
  for (;;) {
    await sleep(isSlow ? pauseMs : 100 * Math.random());
    if (isStopping) return;

    await counter.execute("add", { by: 1 }).then(
      ({ version }) => report(name, "version", version),
      (error) => report(name, "failed", String(error)),
    );
  }
}

async function follow(name, counter) {
  for await (const { version } of connect({ url }).entity("counter", counter).follow()) report(name, "event", version);
}

void follow("typescript-stream.0", "typescript.0");
await Promise.all(
  [0, 1].flatMap((number) => [write(`typescript.${number}`, false, number > 0), write(`typescript-socket.${number}`, true, number > 0)]),
);
process.exit(0);
