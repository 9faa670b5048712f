// People log in and work without script, behind a proxy that takes another broker for each request.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { setTimeout as pause } from "node:timers/promises";

import kafkajs from "kafkajs";

import { closeTab, eventually, heading, millrace, newTab, queuePage, settings } from "./browser.js";
import { SECRET, TestProvider } from "./provider.js";
import { inspect } from "./tour.js";

const AUDIENCE = "urn:millrace";
const provider = new TestProvider();
let home;

const tab = () => newTab({ ignoreHTTPSErrors: true, javaScriptEnabled: false });
const follow = (page, name) => page.getByRole("link", { name, exact: true }).click();
const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const fill = (page, label, text) => page.getByLabel(label, { exact: true }).fill(text);
const alerts = async (page, words) => assert.match(await page.innerText("[role=alert]"), words);

/** Waits until every broker's reply passes a check. */
async function everywhere(page, path, check, headers) {
  for (const broker of settings.pages) {
    const url = `http://${broker}/mq/${path}`;
    await eventually(async () => check(await page.request.get(url, { headers, maxRedirects: 0 })));
  }
}

const hasStatus = (status) => (reply) => assert.equal(reply.status(), status);

async function changeAccess(change) {
  const access = JSON.parse(await readFile(settings.accessFile, "utf8"));
  change(access);
  await writeFile(settings.accessFile, JSON.stringify(access));
}

/** Looks at the tab's page in another tab, because axe-core needs script. */
async function look(page, name) {
  const copy = await newTab();
  const body = await page.content();
  await copy.route(`${home}copy`, (route) => route.fulfill({ body, contentType: "text/html" }));
  await copy.route("**/script.js", (route) => route.fulfill({ contentType: "text/javascript" }));
  await copy.goto(`${home}copy`);
  await inspect(copy, "people", name);
  await closeTab(copy);
}

export async function startProvider() {
  let turn = 0;
  const service = createServer((asked, reply) => {
    const broker = settings.pages[turn++ % settings.pages.length];
    const options = { method: asked.method, headers: asked.headers, agent: false };
    const passed = request(`http://${broker}${asked.url.replace(/^\/mq/, "")}`, options, (got) => {
      got.pipe(reply.writeHead(got.statusCode, got.headers));
    });
    asked.pipe(passed.on("error", () => reply.destroy()));
  });
  await once(service.listen(0, "127.0.0.1"), "listening");
  home = `http://127.0.0.1:${service.address().port}/mq/`;
  await provider.start(`${home}oidc`);
  await writeFile(`${settings.accessFile}.secret`, `${SECRET}\n`);
  await changeAccess((access) => {
    access.users = [{ name: "support", token: "of support" }];
    access.oidc = {
      issuer: provider.issuer,
      ca: provider.ca,
      audiences: [AUDIENCE],
      clientSecretFile: `${settings.accessFile}.secret`,
      webLogin: { clientId: "page", redirectUrl: provider.redirectUrl },
    };
    const all = { queues: ["*/*"], topics: ["*/*"], consumerGroups: ["*/*"] };
    access.rights.push(
      { groups: ["oidc:shop-team"], verbs: ["browse", "publish", "manage"], ...all },
      { users: ["oidc:sub:importer"], verbs: ["browse", "publish"], ...all },
      { users: ["support"], groups: ["system:serviceaccounts:shop"], verbs: ["browse"], ...all },
    );
  });
  const page = await tab();
  await everywhere(page, "oidc", hasStatus(303));
  await page.goto(home);
  await look(page, "login");
  await closeTab(page);
}

/** Opens the queue `billing` in a new tab, by way of the provider, maybe with other scopes. */
async function signOn(user, atProvider = () => undefined, scope = undefined) {
  const page = await tab();
  assert.equal((await page.goto(home + queuePage("billing"))).status(), 401);
  if (scope) {
    const begun = await page.request.get(`${home}oidc`, { maxRedirects: 0 });
    const url = new URL(begun.headers().location);
    url.searchParams.set("scope", scope);
    await page.goto(url.href);
  } else {
    await follow(page, "Single sign-on");
  }
  await page.fill("[name=login]", user);
  await page.fill("[name=password]", "any");
  await press(page, "Sign-in");
  await atProvider(page);
  await press(page, "Continue");
  return page;
}

async function signedOn() {
  const page = await signOn("ann");
  await heading(page, "billing");
  return page;
}

async function isRefused(page, words) {
  await alerts(page, words);
  assert.equal((await page.goto(home)).status(), 401);
  await closeTab(page);
}

export async function passwordLogin() {
  const page = await tab();
  await page.goto(home + queuePage("billing"));
  for (const name of ["other", "support"]) {
    await fill(page, "Name", name);
    await fill(page, "Password or token", "of support");
    await press(page, "Log in");
    if (name === "other") await alerts(page, /the name or the password is wrong/);
  }
  await heading(page, "billing");
  await everywhere(page, "queues", hasStatus(200));
  await closeTab(page);
}

export async function providerLogin() {
  const page = await signedOn();
  await everywhere(page, "queues", hasStatus(200));
  const cookies = await page.context().cookies();
  await follow(page, "oidc:ann@shop.test");
  assert.match(await page.innerText("#claims"), /groups\s+\["shop-team"\]/);
  await look(page, "whoami");
  await press(page, "Log out");
  await heading(page, "Logged out");
  await page.context().addCookies(cookies);
  await everywhere(page, "queues", hasStatus(401));
  await closeTab(page);

  // Only the broker of the login has these groups at first, and calls are passed on with them.
  const joiner = await signOn("joiner");
  await heading(joiner, "billing");
  await everywhere(joiner, queuePage("billing"), hasStatus(200));
  await follow(joiner, "oidc:joiner@shop.test");
  await joiner.getByText("500 groups").waitFor();
  await closeTab(joiner);

  // The provider gives this user a group of Kubernetes, which may browse the queue.
  const other = await signOn("bob");
  await heading(other, "Not found");
  await changeAccess((access) => (access.deny = ["oidc:bob@shop.test"]));
  await everywhere(other, "queues", hasStatus(401));
  await closeTab(other);

  const member = await signOn("temp");
  await heading(member, "billing");
  await changeAccess((access) => access.deny.push("oidc:group:temps"));
  await everywhere(member, "queues", hasStatus(401));
  await closeTab(member);
  await isRefused(await signOn("temp"), /denied/);
  await isRefused(await signOn("bob", undefined, "openid profile"), /userClaim/);
  await isRefused(await signOn("temp", undefined, "openid email"), /all groups/);

  // The tokens of programs have no groups.
  await changeAccess((access) => delete access.deny);
  const program = await tab();
  const header = { authorization: `Bearer ${await clientToken(program)}` };
  await everywhere(program, "queues", hasStatus(200), header);
  await closeTab(program);
}

export async function wrongLogins() {
  for (const [claims, words] of [
    [{ iss: `${provider.issuer}/other` }, /another issuer/],
    [{ aud: "importer" }, /another audience/],
    [{ nonce: "other" }, /nonce of another login/],
    [{ exp: Math.floor(Date.now() / 1000) - 120 }, /expired/],
  ]) {
    provider.claims = claims;
    await isRefused(await signOn("ann"), words);
  }
  provider.claims = null;
  for (const [field, words] of [
    ["state", /the state is not/],
    ["verifier", /invalid_grant/],
  ]) {
    const alter = async (page) => {
      const begun = (await page.context().cookies()).find((it) => it.name.endsWith("-oidc"));
      const value = begun.value.replace(`${field}=`, `${field}=x`);
      await page.context().addCookies([{ ...begun, value }]);
    };
    await isRefused(await signOn("ann", alter), words);
  }
}

async function clientToken(page, resource = AUDIENCE) {
  const reply = await page.request.post(`${provider.issuer}/token`, {
    headers: { authorization: `Basic ${btoa("importer:secret")}` },
    form: { grant_type: "client_credentials", resource },
  });
  assert.equal(reply.status(), 200, await reply.text());
  return (await reply.json()).access_token;
}

async function producer(sasl, options = {}) {
  const client = { clientId: "<importer>", brokers: settings.kafka, sasl, logLevel: 0 };
  const createPartitioner = kafkajs.Partitioners.DefaultPartitioner;
  const kafka = new kafkajs.Kafka({ ...client, connectionTimeout: 30_000 });
  const made = kafka.producer({ createPartitioner, ...options });
  await made.connect();
  return made;
}

const bearer = (value) => ({ mechanism: "oauthbearer", oauthBearerProvider: () => ({ value }) });
const plain = (password) => ({ mechanism: "plain", username: "any", password });
const RECORD = { topic: "shop/orders", messages: [{ value: "imported" }] };

export async function clientLogins() {
  const page = await tab();
  for (const mechanism of [bearer, plain]) {
    const accepted = await producer(mechanism(await clientToken(page)));
    assert.equal((await accepted.send(RECORD))[0].errorCode, 0);
    await accepted.disconnect();
    const foreign = mechanism(await clientToken(page, "urn:other"));
    await assert.rejects(producer(foreign), /another audience; .* urn:millrace/);
  }
  await closeTab(page);
}

export async function rotationAndOutage() {
  const [page, program] = [await signedOn(), await tab()];
  const header = async () => ({ authorization: `Bearer ${await clientToken(program)}` });
  const old = await header();
  await everywhere(program, "queues", hasStatus(200), old);
  // A broker asks for keys at most every ten seconds, and may have asked when it got the provider.
  await pause(10_000);
  await provider.rotateKey();
  await closeTab(await signedOn());
  await everywhere(program, "queues", hasStatus(200), await header());
  await everywhere(program, "queues", hasStatus(401), old);

  provider.isFrozen = true;
  const waiting = signOn("ann");
  await passwordLogin();
  await isRefused(await waiting, /identity provider cannot be used: no reply/);
  await everywhere(page, "queues", hasStatus(200));
  await everywhere(program, "queues", hasStatus(200), await header());
  await millrace("worker", "list");
  provider.isFrozen = false;
  await closeTab(await signedOn());

  await changeAccess((access) => delete access.oidc);
  await everywhere(page, "queues", hasStatus(401));
  await Promise.all([page, program].map(closeTab));
}

async function create(page, kind, name) {
  await page.goto(`${home}${kind === "queue" ? "queues" : "topics"}?ns=shop`);
  await follow(page, `New ${kind}…`);
  await fill(page, "Name", name);
  await press(page, "Show the YAML");
  assert((await page.innerText("#yaml pre")).includes(name));
  await look(page, `create-${kind}`);
  await press(page, "Create");
  await heading(page, name);
}

export async function declaring() {
  const [page, name] = [await signedOn(), "<b>mail/out"];
  await follow(page, "Delete…");
  await heading(page, "Remove this YAML");
  await look(page, "delete-yaml");
  await create(page, "queue", name);
  await create(page, "exchange", "notices");
  await follow(page, "Bind…");
  await fill(page, "Name", "billing");
  await page.getByLabel("Routing key").fill("mail.*");
  await press(page, "Bind");
  assert.match(await page.innerText("#yaml pre"), /name: billing.*name: notices.*mail\.\*/s);
  await look(page, "bind");
  await fill(page, "Name", name);
  await press(page, "Bind");
  await heading(page, "Bindings");
  await look(page, "bound");
  await millrace("worker", "publish", "topic/shop/notices", "--subject=mail.a", "--message=hello");
  await follow(page, "Unbind…");
  await look(page, "unbind");
  await press(page, "Unbind");
  await page.getByText("It has no bindings").waitFor();

  await follow(page, "Delete…");
  await heading(page, "It has 1 message, 0 dead letters and 0 consumers");
  await fill(page, "Name", name);
  await press(page, "Delete");
  await alerts(page, /message/);
  await look(page, "delete");
  await fill(page, "Name", name);
  await page.getByLabel("Also if it has messages").check();
  await press(page, "Delete");
  await heading(page, "Deleted");
  await everywhere(page, queuePage(name), hasStatus(404));
  await closeTab(page);
}

export async function transactionsAndConnections() {
  const page = await signedOn();
  const options = { transactionalId: "<import>", transactionTimeout: 600_000 };
  const importer = await producer(bearer(await clientToken(page)), options);
  const transaction = await importer.transaction();
  await transaction.send(RECORD);
  await page.goto(`${home}transactions`);
  assert.match(await page.innerText("#list tbody"), /<import>\s+Open.*orders 1 partition/s);
  await look(page, "transactions");
  await transaction.commit();
  const lacks = (text) => async (got) => assert(got.ok() && !(await got.text()).includes(text));
  await everywhere(page, "transactions", lacks("import"));

  await page.goto(`${home}connections?protocol=kafka`);
  await look(page, "connections");
  await page.getByRole("link", { name: "Close…" }).first().click();
  await page.getByText("<importer>").waitFor();
  await look(page, "close");
  await press(page, "Close the connection");
  await heading(page, "Closed");
  const id = new URL(page.url()).searchParams.get("id");
  await everywhere(page, "connections?protocol=kafka", lacks(id));
  await importer.disconnect();
  await closeTab(page);
}
