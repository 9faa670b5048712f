// Drives mqtt.js in Chromium: node driver.js PORT CLIENT_ID EXPIRY_SECONDS [TOKEN_FILE]
//
// The page is served at PAGE_PORT or any port, and the browser reaches nothing but 127.0.0.1.
// Commands and answers are described in tests/cluster/tests/suite/fronts/mqtt/client.rs.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createInterface } from "node:readline";

import { chromium } from "playwright-core";

const [port, clientId, expiry, tokenFile] = process.argv.slice(2);
const FILES = { "/mqtt.js": "node_modules/mqtt/dist/mqtt.esm.js", "/page.js": "page.js" };

const site = createServer((request, response) => {
  const file = FILES[request.url];
  response.setHeader("content-type", file ? "text/javascript" : "text/html");
  response.end(file ? readFileSync(new URL(file, import.meta.url)) : "<!doctype html>");
});
await once(site.listen(Number(process.env.PAGE_PORT ?? 0), "127.0.0.1"), "listening");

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
const page = await browser.newPage();
page.on("console", (message) => console.error(`${clientId}: ${message.text()}`));
await page.goto(`http://127.0.0.1:${site.address().port}/`);

const password = tokenFile && readFileSync(tokenFile, "utf8");
const settings = { port, clientId, expiry: Number(expiry), password };
const answer = async (command) => (await import("/page.js"))[command.command](command);
for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await page.evaluate(answer, { ...settings, ...JSON.parse(line) })));
}
await browser.close();
site.close();
