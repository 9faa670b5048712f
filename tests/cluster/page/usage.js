// Works with the page as people do: by keyboard, while it refreshes, and behind a proxy.

import assert from "node:assert/strict";
import { request } from "node:http";

import {
  closeTab,
  eventually,
  heading,
  HOME,
  loggedIn,
  millrace,
  open,
  problems,
  queuePage,
  serving,
  tabOf,
} from "./browser.js";

const TABS_MAX = 200;
const PREFIX = "/tools/millrace";

/** Presses Tab until an element has the focus. Each element on the way has to show the focus. */
async function tabTo(page, target) {
  await target.waitFor();
  for (let presses = 0; presses < TABS_MAX; presses++) {
    await page.keyboard.press("Tab");
    const unmarked = await page.evaluate(() => {
      const focused = document.activeElement;
      const isMarked = getComputedStyle(focused).outlineStyle !== "none";
      return focused === document.body || isMarked ? "" : focused.outerHTML.slice(0, 100);
    });
    if (unmarked) problems.push(`${page.url()}: the focus is invisible at ${unmarked}`);
    if (await target.evaluate((element) => element === document.activeElement)) return;
  }
  assert.fail(`Tab does not reach ${target}`);
}

async function press(page, target) {
  await tabTo(page, target);
  await page.keyboard.press("Enter");
}

export async function keyboard() {
  const page = await tabOf("on-call");
  await eventually(async () => {
    await open(page, "overview");
    assert((await page.locator("svg.map a", { hasText: "billing" }).count()) > 0);
  });
  await page.keyboard.press("Tab");
  assert.equal(await page.innerText(":focus"), "Skip to the content");
  await page.keyboard.press("Enter");
  await press(page, page.locator("svg.map a", { hasText: "billing" }).first());
  await heading(page, "billing");

  await press(page, page.getByRole("link", { name: "Publish…" }));
  await tabTo(page, page.getByLabel("Payload"));
  await page.keyboard.type("without a mouse");
  await press(page, page.getByRole("button", { name: "Publish" }));
  await heading(page, "Published");

  await open(page, queuePage("billing"));
  await tabTo(page, page.getByLabel("Payload contains"));
  await page.keyboard.type("a mouse\n");
  await page.locator("#extent").waitFor();
  await press(page, page.locator("a.offset"));
  await page.locator("pre", { hasText: "without a mouse" }).waitFor();
}

export async function refreshKeepsWork() {
  const page = await tabOf("on-call");
  const publish = (text) => millrace("worker", "publish", "queue/shop/billing", "--message", text);
  const shown = (text) => page.locator("#messages td", { hasText: text });
  await open(page, queuePage("billing"));

  await page.getByText("More filters").click();
  const field = page.getByLabel("Its value");
  await field.fill("half typed");
  await page.keyboard.press("ArrowLeft");
  const scrolled = await page.evaluate(() => window.scrollY);
  await publish("first refresh");
  await shown("first refresh").waitFor();
  await page.keyboard.type("-");
  assert.equal(await field.inputValue(), "half type-d");
  assert.equal(await page.evaluate(() => window.scrollY > 0), scrolled > 0);

  // The new message moves all rows down, and the focus has to stay with its message.
  await page.locator("a.offset").first().focus();
  const offset = await page.innerText(":focus");
  await publish("second refresh");
  await shown("second refresh").waitFor();
  assert.equal(await page.innerText(":focus"), offset);

  await page.context().setOffline(true);
  await page.locator("#stale", { hasText: /This page is \d+ s old/ }).waitFor();
  await page.context().setOffline(false);
  await page.locator("#stale").waitFor({ state: "hidden" });
}

/** Through one proxy that removes the prefix, and one that leaves it. */
export async function behindAProxy() {
  for (const removes of [true, false]) {
    const forward = (incoming, reply) => {
      if (!incoming.url.startsWith(PREFIX)) {
        problems.push(`${incoming.url} is outside of the prefix`);
        return reply.writeHead(404).end();
      }
      const path = removes ? incoming.url.slice(PREFIX.length) || "/" : incoming.url;
      const options = { path, method: incoming.method, headers: incoming.headers };
      const outgoing = request(HOME, options, (answer) => {
        answer.pipe(reply.writeHead(answer.statusCode, answer.headers));
      });
      incoming.pipe(outgoing.on("error", () => reply.destroy()));
    };
    await serving(forward, (origin) => workAt(origin + PREFIX, `prefix removed: ${removes}`));
  }
}

async function workAt(folder, text) {
  const page = await loggedIn("on-call", `${folder}/`);
  await page.locator("#sections").getByRole("link", { name: "Queues" }).click();
  await heading(page, "Queues");
  await page.locator("#content").getByRole("link", { name: "billing" }).click();
  await page.getByRole("link", { name: "Publish…" }).click();
  await page.getByLabel("Payload").fill(text);
  await page.getByRole("button", { name: "Publish" }).click();
  await heading(page, "Published");
  await page.goto(`${folder}/${queuePage("billing")}`);
  await page.locator("#messages td", { hasText: text }).waitFor();
  await page.waitForResponse((it) => "millrace-refresh" in it.request().headers() && it.ok());
  assert.deepEqual(problems, []);

  // Until the page has added the last slash, the browser seeks its files outside of the prefix.
  // These errors are expected.
  await page.goto(folder, { waitUntil: "commit" });
  await page.locator("#live").waitFor();
  assert.equal(page.url(), `${folder}/`);
  await closeTab(page);
  problems.length = 0;
}
