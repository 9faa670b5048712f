// Changes queues and groups through the page's forms.

import assert from "node:assert/strict";

import { eventually, heading, href, millrace, open, queuePage, tabOf } from "./browser.js";

const link = (scope, name) => scope.getByRole("link", { name, exact: true });
const button = (page, name) => page.getByRole("button", { name, exact: true });

/** Follows the links from the overview to a queue's dead letters, and expects these causes. */
export async function findCauses({ queue, causes }) {
  const page = await tabOf("on-call");
  // Figures in lists are those of the last sample, and a leader may change meanwhile.
  await eventually(async () => {
    await open(page, "overview");
    await page.locator("#sections").getByRole("link", { name: "Dead letters" }).click();
    await heading(page, "Dead letters");
    assert.equal(await page.locator("#content td").getByRole("link", { name: queue }).count(), 1);
    await page.locator("#content td").getByRole("link", { name: queue }).click();
    await page.locator("#causes").waitFor();
    const rows = await page.locator("#causes tbody tr").evaluateAll((all) => {
      return all.map(({ cells }) => [cells[0].innerText, Number(cells[2].innerText)]);
    });
    assert.deepEqual(Object.fromEntries(rows), causes);
  });
}

export async function sendBack({ queue, causes, mended }) {
  await findCauses({ queue, causes });
  const page = await tabOf("on-call");
  const row = page.locator("#causes tr", { has: page.getByText(mended, { exact: true }) });
  await link(row, "Send back…").click();
  const messages = `${causes[mended]} messages`;
  await heading(page, `Dry run: ${messages} would go back`);
  await button(page, `Send back ${messages}`).click();
  await heading(page, `Sent back ${messages}`);
}

/** Publishes, pauses, resumes, purges and resets, and asks the command line for each effect. */
export async function actions() {
  const page = await tabOf("on-call");
  const billing = (verb) => millrace("on-call", verb, "queue/shop/billing");
  const begin = async (action) => {
    await open(page, queuePage("billing"));
    await link(page, action).click();
  };

  await begin("Publish…");
  await page.getByLabel("Payload").fill("typed in the browser");
  await button(page, "Publish").click();
  await heading(page, "Published");

  for (const [action, isPaused] of [
    ["Pause", true],
    ["Resume", false],
  ]) {
    await begin(`${action}…`);
    await button(page, action).click();
    await page.locator("#why").waitFor();
    await eventually(async () => {
      assert.equal(/^Verdict:? +Paused/m.test(await billing("describe")), isPaused);
    });
  }

  await begin("Purge…");
  const purge = page.getByRole("button", { name: /^Purge \d+ messages$/ });
  await page.getByLabel("Name of the queue").fill("audit");
  await purge.click();
  await page.getByText("nothing was purged").waitFor();
  const kept = await millrace("on-call", "peek", "queue/shop/billing", "--count", "100");
  assert.match(kept, /typed in the browser/);
  await page.getByLabel("Name of the queue").fill("billing");
  await purge.click();
  await heading(page, `Purged ${kept.split("\n").length} messages`);
  assert.equal(await billing("peek"), "");

  const group = ["readers", "--namespace", "shop", "--topic", "topic/orders"];
  await millrace("on-call", "groups", "reset", ...group, "--to", "latest");
  await open(page, href("group", { ns: "shop", name: "readers" }));
  await link(page, "Reset…").click();
  await page.getByLabel("Move to").selectOption("earliest");
  await button(page, "Dry run").click();
  await button(page, "Reset 2 cursors").click();
  await heading(page, "Reset 2 cursors");
  await eventually(async () => {
    await open(page, href("group", { ns: "shop", name: "readers" }));
    assert.match(await page.innerText("#figures"), /Lag\s+30\b/);
  });
}
