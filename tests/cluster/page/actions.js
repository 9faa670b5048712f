// Changes queues and groups through the page's forms.

import assert from "node:assert/strict";

import { eventually, heading, href, millrace, open, queuePage, tabOf } from "./browser.js";

const link = (scope, name) => scope.getByRole("link", { name, exact: true });
const button = (page, name) => page.getByRole("button", { name, exact: true });

/** Follows the links from the overview to a queue's dead letters, and expects these causes. */
async function openCauses(page, { queue, causes }) {
  await open(page, "overview");
  await page.locator("#sections").getByRole("link", { name: "Dead letters" }).click();
  await page.waitForURL(/dead-letters/);
  const listed = page.locator("#content td").getByRole("link", { name: queue });
  assert.equal(await listed.count(), 1, await page.innerText("#content"));
  await listed.click();
  await page.waitForURL(/tab=dead/);
  const rows = await page.locator("#causes tbody tr").evaluateAll((all) => {
    return all.map(({ cells }) => [cells[0].innerText, Number(cells[2].innerText)]);
  });
  assert.deepEqual(Object.fromEntries(rows), causes);
}

// Looking is repeated, because lists show the last sample, and a leader may change meanwhile.
export async function findCauses(story) {
  const page = await tabOf("on-call");
  await eventually(() => openCauses(page, story));
}

export async function sendBack(story) {
  const page = await tabOf("on-call");
  const messages = `${story.causes[story.mended]} messages`;
  await eventually(async () => {
    await openCauses(page, story);
    const has = page.getByText(story.mended, { exact: true });
    await link(page.locator("#causes tr", { has }), "Send back…").click();
    await page.waitForURL(/send-back/);
    assert.match(await page.innerText("#content"), new RegExp(`Dry run: ${messages} would`));
  });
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
  await button(page, "Reset 2 offsets").click();
  await heading(page, "Reset 2 offsets");
  await eventually(async () => {
    await open(page, href("group", { ns: "shop", name: "readers" }));
    assert.match(await page.innerText("#figures"), /Lag\s+30\b/);
  });
}
