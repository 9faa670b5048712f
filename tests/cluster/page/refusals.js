// Requests that the page has to refuse, and what it must not tell.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { request } from "node:http";

import {
  closeTab,
  eventually,
  heading,
  HOME,
  href,
  loggedIn,
  loginLink,
  newTab,
  open,
  queuePage,
  serving,
  settings,
  tabOf,
} from "./browser.js";

const PAUSE = href("pause", { address: "queue/shop/billing" });

export async function badInput() {
  const page = await tabOf("worker");
  for (const noun of ["queue", "topic", "group"]) {
    await open(page, href(noun, { ns: "shop", name: "unknown" }), 404);
    await heading(page, "Not found");
  }
  await open(page, href("message", { address: "queue/shop/billing", offset: 999_999 }), 404);
  for (const [field, path] of [
    ["since", queuePage("billing", { since: "yesterday" })],
    ["order", queuePage("billing", { order: "random" })],
    ["text", queuePage("billing", { text: "x".repeat(2000) })],
    ["after", queuePage("billing", { after: "nowhere" })],
    ["verdict", href("queues", { verdict: "Fine" })],
    ["ns", href("queues", { ns: "No Namespace" })],
    ["offset", href("message", { address: "queue/shop/billing", offset: -1 })],
  ]) {
    await open(page, path, 400);
    assert.match(await page.innerText("#content .why"), new RegExp(`\\b${field}\\b`));
  }
}

async function assertNothingIsPaused() {
  const page = await tabOf("on-call");
  await open(page, PAUSE);
  await heading(page, "Nothing is paused");
}

export async function foreignRequests() {
  const link = await loginLink("on-call");
  const [page, late] = [await newTab(), await newTab()];
  assert.equal((await page.goto(link)).status(), 200);
  assert.equal((await late.goto(link)).status(), 401, "a used code");
  await open(late, "overview", 401);
  assert.equal(await page.evaluate(() => document.cookie), "");

  const [cookie] = await page.context().cookies();
  const middle = Math.floor(cookie.value.length / 2);
  const other = cookie.value[middle] === "A" ? "B" : "A";
  const altered = cookie.value.slice(0, middle) + other + cookie.value.slice(middle + 1);
  for (const [value, status] of [
    [altered, 401],
    [cookie.value, 200],
  ]) {
    await late.context().addCookies([{ ...cookie, value }]);
    await open(late, "overview", status);
  }
  await closeTab(late);

  // Another port of the same host is the same site, so the browser sends the cookie along.
  const form = `<link rel="icon" href="data:,"><form method="post" action="${HOME}${PAUSE}">
    <input name="delivery" value="on"><button>Go</button></form>`;
  const answer = (_, reply) => reply.writeHead(200, { "content-type": "text/html" }).end(form);
  await serving(answer, async (origin) => {
    await page.goto(origin);
    const refused = page.waitForResponse((it) => it.request().method() === "POST");
    await page.getByRole("button").click();
    assert.equal((await refused).status(), 403);
  });
  await closeTab(page);

  const authorization = `Bearer ${await readFile(settings.tokens["on-call"], "utf8")}`;
  for (const [host, status] of [
    [settings.pages[0], 200],
    ["other.invalid", 403],
  ]) {
    const asked = request(`${HOME}overview`, { headers: { host, authorization } }).end();
    const [response] = await once(asked, "response");
    assert.equal(response.resume().statusCode, status, host);
  }
  await assertNothingIsPaused();

  const leaving = await loggedIn("on-call");
  const before = await leaving.context().cookies();
  await open(leaving, "logout");
  await leaving.getByRole("button", { name: "Log out" }).click();
  await heading(leaving, "Logged out");
  await leaving.context().addCookies(before);
  await open(leaving, "overview", 401);
  await closeTab(leaving);
}

/** `finance` has the queue `salaries` with 777 messages, and the topic `bonuses`. */
export async function namespacesStayApart() {
  const clerk = await tabOf("clerk");
  await eventually(async () => {
    await open(clerk, "overview");
    assert.match(await clerk.innerText("#content"), /salaries[^]*\b777\b/);
  });
  await clerk.goto("about:blank");

  const page = await tabOf("worker");
  const lists = ["overview", "queues", "topics", "groups", "dead-letters", "connections"];
  for (const path of [...lists, "sessions", "brokers", href("find", { q: "s" })]) {
    await open(page, path, 200, 403);
    assert.doesNotMatch(await page.content(), /finance|salaries|bonuses|clerk/, path);
    // The sum of both namespaces would be between 777 and 899.
    assert.doesNotMatch(await page.innerText("#content"), /\b(777|8\d\d)\b(?! ?[A-Za-z]*B)/, path);
  }
  const answers = [];
  for (const name of ["salaries", "missing"]) {
    const response = await open(page, href("queue", { ns: "finance", name }), 403, 404);
    answers.push([response.status(), (await page.content()).replaceAll(name, "")]);
  }
  assert.deepEqual(answers[0], answers[1]);

  // Default rights do not include `manage`: the page offers no such action, and refuses it.
  await open(page, queuePage("billing"));
  assert.equal(await page.getByRole("link", { name: /Pause|Purge/ }).count(), 0);
  const status = await page.evaluate(async (path) => {
    const body = new URLSearchParams({ delivery: "on" });
    return (await fetch(path, { method: "POST", body })).status;
  }, PAUSE);
  assert.equal(status, 403);
  await assertNothingIsPaused();
}
