import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { Broker, WITH_BROKER } from "./broker";

const HERE = join(__dirname, "../..");

test("the worker in the README works from the package", WITH_BROKER, async (context) => {
  const place = mkdtempSync(join(tmpdir(), "millrace-package-"));
  context.after(() => {
    rmSync(place, { recursive: true });
  });
  const run = (program: string, ...words: string[]): string =>
    execFileSync(program, words, { cwd: place, encoding: "utf8" });
  const flags = ["--ignore-scripts", "--prefer-offline", "--no-audit", "--silent"];
  const packed = run("npm", "pack", HERE, ...flags).trim();
  writeFileSync(join(place, "package.json"), "{}");
  // npm takes the versions from the lock file, and drops what the package does not ask for.
  writeFileSync(join(place, "package-lock.json"), readFileSync(join(HERE, "package-lock.json")));
  run("npm", "install", packed, ...flags);
  const isSame = `import("millrace-client").then(({ Reject }) => {
    process.exitCode = Reject === require("millrace-client").Reject ? 0 : 1;
  })`;
  run("node", "--eval", isSame);

  const { broker, client } = await Broker.connect(context);
  const readme = readFileSync(join(HERE, "README.md"), "utf8");
  const [program] = readme.split("```js\n")[1].split("```");
  writeFileSync(join(place, "worker.mjs"), program.replace("http://127.0.0.1:7070", broker.url));
  const worker = spawn("node", ["worker.mjs"], {
    cwd: place,
    stdio: ["ignore", "pipe", "inherit"],
  });
  context.after(() => worker.kill("SIGKILL"));

  await client.publish("queue/billing", "5 EUR");
  await client.publish("queue/billing", "");
  const [told] = (await once(worker.stdout, "data")) as [Buffer];
  assert.equal(told.toString(), "charged 5 EUR\n");
  for await (const letter of client.consume("queue/billing/dead", { limit: 1 })) {
    assert.equal(letter.death?.note, "empty");
  }
  worker.kill("SIGTERM");
  assert.deepEqual(await once(worker, "exit"), [0, null]);
});
