// Runs steps in Chromium for tests/cluster/tests/suite/page: node driver.js SETTINGS
//
// Each line of stdin is {"step": NAME, "arguments": VALUE}, and is answered on stdout with
// {"Ok": VALUE} or {"Err": TEXT}. The step `close` ends the program.

import { createInterface } from "node:readline";

import * as actions from "./actions.js";
import { closeBrowser, problems } from "./browser.js";
import * as content from "./content.js";
import * as people from "./people.js";
import * as refusals from "./refusals.js";
import * as tour from "./tour.js";
import * as usage from "./usage.js";

const steps = { ...actions, ...content, ...people, ...refusals, ...tour, ...usage };

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  if (command.step === "close") break;
  const result = await steps[command.step](command.arguments).catch((error) => {
    problems.push(error.stack);
  });
  const found = [...new Set(problems.splice(0))];
  console.log(
    JSON.stringify(found.length > 0 ? { Err: found.join("\n") } : { Ok: result ?? null }),
  );
}
await closeBrowser();
process.exit(0);
