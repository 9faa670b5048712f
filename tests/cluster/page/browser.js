// Starts Debian's Chromium so that it reaches nothing but 127.0.0.1, and logs users in.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";

import { chromium } from "playwright-core";

/** The broker's binary, the addresses of pages and servers, token files, and `screenshots`. */
export const settings = JSON.parse(process.argv[2]);
/** The page at the first broker. */
export const HOME = `http://${settings.pages[0]}/`;
export const DESKTOP = { width: 1440, height: 900 };
/** Faults that fail the current step without ending it. */
export const problems = [];

const LIMIT_MS = 60_000;

const browser = await chromium.launch({
  // The script /usr/bin/chromium would switch on remote extensions.
  executablePath: "/usr/lib/chromium/chromium",
  chromiumSandbox: false,
  args: [
    "--disable-background-networking",
    "--disable-breakpad",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-gpu",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-pings",
    "--no-proxy-server",
  ],
});

export function closeBrowser() {
  return browser.close();
}

/** Runs a command of `millrace` as a user, and returns its output. */
export async function millrace(user, ...words) {
  const options = ["--server", settings.servers.join(","), "--token-file", settings.tokens[user]];
  const { stdout } = await promisify(execFile)(settings.millrace, [...words, ...options]);
  return stdout.trim();
}

/** The link that `millrace ui` prints. */
export function loginLink(user, home = HOME) {
  return millrace(user, "ui", "--no-browser", "--once", "--url", home);
}

/** A tab of a new profile, whose errors are problems. */
export async function newTab(options = {}) {
  const context = await browser.newContext({
    viewport: DESKTOP,
    reducedMotion: "reduce",
    ...options,
  });
  context.setDefaultTimeout(LIMIT_MS);
  const page = await context.newPage();
  const note = (text) => problems.push(`${page.url()}: ${text}`);
  page.on("pageerror", (error) => note(error.message));
  page.on("dialog", (dialog) => {
    note("a script has opened a dialog");
    return dialog.dismiss();
  });
  page.on("request", (request) => {
    const { hostname } = new URL(request.url());
    if (hostname && hostname !== "127.0.0.1") note(`asks for ${request.url()}`);
  });
  // The console also has each violation of the content security policy.
  page.on("console", (message) => {
    const { url } = message.location();
    // The steps check the status of pages themselves.
    const isOfPage = !/\.(css|js|svg|ico)$/.test(url);
    const isStatus = isOfPage && message.text().startsWith("Failed to load resource");
    if (message.type() === "error" && !isStatus) note(`${message.text()} (${url})`);
  });
  return page;
}

/**
 * Closes a tab with its profile. `page.close()` can wait for ever: Chromium drops the request if a
 * navigation commits at the same time (crbug.com/536385539).
 */
export function closeTab(page) {
  return page.context().close();
}

/** A new tab in which a user has logged in. */
export async function loggedIn(user, home = HOME, options = {}) {
  const page = await newTab(options);
  const response = await page.goto(await loginLink(user, home));
  assert.equal(response.status(), 200, await page.innerText("body"));
  return page;
}

const tabs = new Map();

/** The tab of a user, which is logged in at its first use. */
export async function tabOf(user) {
  if (!tabs.has(user)) tabs.set(user, await loggedIn(user));
  return tabs.get(user);
}

/** A relative URL of the page. */
export function href(name, fields = {}) {
  return `${name}?${new URLSearchParams(fields)}`;
}

export function queuePage(name, fields = {}) {
  return href("queue", { ns: "shop", name, ...fields });
}

/** Opens a relative URL, which has to have one of these statuses. */
export async function open(page, path, ...statuses) {
  const response = await page.goto(HOME + path);
  const isExpected = (statuses.length > 0 ? statuses : [200]).includes(response.status());
  assert(isExpected, `${path} has status ${response.status()}: ${await page.innerText("main")}`);
  return response;
}

export function heading(page, name) {
  return page.getByRole("heading", { name, exact: true }).waitFor();
}

/** Repeats a check until it passes, and throws its last error at the time limit. */
export async function eventually(check) {
  const end = Date.now() + LIMIT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
    await pause(250);
  }
}

/** Serves HTTP on a free port of 127.0.0.1 while `use` runs with its origin. */
export async function serving(handler, use) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  try {
    await use(`http://127.0.0.1:${server.address().port}`);
  } finally {
    server.close();
    server.closeAllConnections();
  }
}
