// `berth-client/testing` with the real program: a project's kinds, the clock, mistakes, and a test run that is killed.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { startFixture } from "../src/testing.js";
import { freePorts, programs, until } from "../../../loadtests/scenarios/javascript/harness.js";

const program = join(programs, "berth");
const folder = mkdtempSync(join(tmpdir(), "berth-fixture-"));
after(() => rmSync(folder, { recursive: true }));

test("a hold expires when the fixture's clock moves", async () => {
  execFileSync(program, ["init", join(folder, "shop")]);
  const [port] = await freePorts(1);
  const args = ["--gateway-port", String(port)];
  const fixture = await startFixture({ program, kinds: pathToFileURL(join(folder, "shop/kinds")), args });
  const seat = fixture.client.seat("a1");
  const held = await seat.hold({ guest: "ann" });
  await assert.rejects(fixture.advance(-1), /whole number/);
  assert.ok((await fixture.advance(20_000)) >= held.state.until);
  assert.equal((await seat.get()).state.status, "free");
  await fixture.stop();
  await fixture.stop();
  await assert.rejects(fetch(fixture.url));
});

test("a fixture that cannot start says why", async () => {
  mkdirSync(join(folder, "wrong"));
  writeFileSync(join(folder, "wrong/seat.ts"), "const a = ;");
  await assert.rejects(startFixture({ program, kinds: join(folder, "wrong") }), /status 1\n.*seat\.ts:1:11/s);
  await assert.rejects(startFixture({ program: join(folder, "missing") }), /cannot be run.*option program/);
  writeFileSync(join(folder, "silent"), "#!/bin/sh\nread line", { mode: 0o755 });
  await assert.rejects(startFixture({ program: join(folder, "silent"), startMs: 1 }), /not ready after 1 ms/);
});

for (const [how, last] of [["forgets to stop it", ""], ["is killed", 'process.kill(process.pid, "SIGKILL")']]) {
  test(`a fixture leaves nothing behind if its test run ${how}`, async () => {
    const temporary = mkdtempSync(join(folder, "tmp-"));
    const source = `import { startFixture } from ${JSON.stringify(new URL("../src/testing.js", import.meta.url))};
      import { readdirSync, writeSync } from "node:fs";
      await startFixture({ program: ${JSON.stringify(program)}, args: ["--log", "info", "--shards", "1"] });
      writeSync(1, String(readdirSync(process.env.TMPDIR).length));
      ${last}`;
    const options = { env: { TMPDIR: temporary }, stdio: ["ignore", "pipe", "ignore"], timeout: 120_000 };
    const run = spawn(process.execPath, ["--input-type=module", "--eval", source], options);
    const [printed, [, signal]] = await Promise.all([run.stdout.toArray(), once(run, "exit")]);
    assert.deepEqual([printed.join(""), signal], ["1", last ? "SIGKILL" : null]);
    await until("the removal of the data", () => readdirSync(temporary).length === 0);
  });
}
