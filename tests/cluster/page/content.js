// Checks how the page shows what users have written. suite/page/long/content.rs has published it.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";

import { eventually, HOME, href, open, problems, tabOf } from "./browser.js";

/** Every field with markup that some page has to show. */
const FIELDS = "payload key subject correlation header value note consumer client group queue";
/** Upper bound for the pages that links lead to. Reaching it is a fault of the test. */
const PAGES_MAX = 150;
const PAGE_BYTES_MAX = 100_000;

/** Follows all links to each kind of page of each object, and finds markup only as text. */
export async function markupStaysText(markup) {
  const page = await tabOf("manager");
  await eventually(async () => {
    await open(page, href("group", { ns: "shop", name: `group${markup}` }));
    assert.match(await page.innerText("#figures"), /Stable/);
  });
  const unseen = new Set(FIELDS.split(" "));
  const search = { ns: "shop", name: "events", text: markup, key: markup, header: markup };
  const starts = [
    "overview",
    href("find", { q: markup }),
    href("topic", search),
    href("route", { ns: "shop", name: "events", subject: markup, headers: `${markup}=${markup}` }),
    href("queue", { ns: "shop", name: markup }),
    href("queues", { verdict: markup }),
  ];
  const paths = new Map(starts.map((path) => [path, path]));
  for (const path of paths.values()) {
    assert(paths.size <= PAGES_MAX, [...paths.keys()].join("\n"));
    await open(page, path, ...(starts.includes(path) ? [200, 400, 404] : [200]));
    const made = await page.locator("img, .planted, [onerror], body script").count();
    if (made > 0) problems.push(`${path} has ${made} elements from a user's text`);
    const text = await page.textContent("body");
    for (const field of unseen) {
      // Tables cut the names of consumers.
      const shown = field === "consumer" ? markup.slice(0, 10) : markup;
      if (text.includes(field + shown)) unseen.delete(field);
    }
    const links = await page.locator("a[href]").evaluateAll((all) => {
      return all.map((link) => link.getAttribute("href"));
    });
    for (const link of links) {
      const kind = kindOf(link);
      if (kind && !paths.has(kind)) paths.set(kind, link.split("#")[0]);
    }
  }
  assert.deepEqual([...unseen], [], "fields that no page has shown");
}

/** A name for all links that lead to the same view; empty for links that are not followed. */
function kindOf(link) {
  const url = new URL(link, HOME);
  const fields = url.searchParams;
  const isLaterRecord = fields.has("partition") && Number(fields.get("offset")) > 0;
  const isPage = !link.startsWith("#") && url.pathname !== "/payload";
  if (!isPage || isLaterRecord || fields.has("after")) return "";
  ["ns", "node", "user", "verdict"].forEach((field) => fields.delete(field));
  fields.sort();
  return url.pathname + url.search;
}

export async function payloadsAreCut(hugeBytes) {
  const page = await tabOf("worker");
  const binary = Buffer.from(Array.from({ length: 100_000 }, (_, index) => index % 256));
  const huge = Buffer.alloc(hugeBytes, "abcdefghijklmnopqrstuvwxyz");
  for (const [offset, payload, beginning] of [
    [2, binary, "00 01 02 03"],
    [3, huge, "abcdefghijklmnopqrstuvwxyzabc"],
  ]) {
    const response = await open(page, href("message", { address: "queue/shop/samples", offset }));
    assert((await response.body()).length < PAGE_BYTES_MAX, `the page of message ${offset}`);
    assert((await page.innerText("#content pre")).includes(beginning));
    assert.match(await page.innerText("#content"), /\b(cut|first|beginning)\b/i);
    assert(payload.equals(await save(page)), `message ${offset} is not saved whole`);
  }
  // The type of this message is text/html, and the browser must not show it as that.
  await open(page, href("message", { address: "queue/shop/samples", offset: 0 }));
  assert.match((await save(page)).toString(), /<script/);
}

async function save(page) {
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    page.locator('a[href^="payload?"]').first().click(),
  ]);
  return readFile(await download.path());
}
