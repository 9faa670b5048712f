import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { Client } from "../src/index";
import { Broker, WITH_BROKER } from "./broker";

const REQUEST = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const AUTHORITY = "-subj /CN=ca -keyout ca.key -out ca.pem";
const SIGNED = `-subj /CN=ann -keyout ann.key -out ann.pem -CA ca.pem -CAkey ca.key \
-addext basicConstraints=CA:FALSE`;
const ACCESS = `
certificates: [{authorityFile: ca.pem}]
rights: [{users: ['tls:ann'], verbs: [publish], queues: [default/billing]}]
`;

/** Makes an authority and one certificate, which serves the broker and its client. */
async function restartWithNewAuthority(broker: Broker, names = "IP:127.0.0.1"): Promise<void> {
  await broker.kill();
  for (const flags of [AUTHORITY, `${SIGNED} -addext subjectAltName=${names}`]) {
    execFileSync("openssl", `${REQUEST} ${flags}`.split(" "), { cwd: broker.place, stdio: "pipe" });
  }
  writeFileSync(join(broker.place, "access.yaml"), ACCESS);
  await broker.start();
}

test("a client shows its certificate and follows a new authority", WITH_BROKER, async (context) => {
  const { broker } = await Broker.connect(context);
  const file = (name: string): string => join(broker.place, name);
  broker.options.push(`--auth=${file("access.yaml")}`);
  broker.options.push(`--tls-certificate=${file("ann.pem")}`, `--tls-key=${file("ann.key")}`);
  await restartWithNewAuthority(broker);
  const [url, tlsAuthoritiesFile] = [broker.url.replace("http:", "https:"), file("ca.pem")];
  const tlsIdentity = { certificateFile: file("ann.pem"), keyFile: file("ann.key") };
  await using nobody = new Client(url, { tlsAuthoritiesFile });
  await assert.rejects(nobody.publish("queue/billing", ""), { reason: "UNAUTHENTICATED" });
  await using ann = new Client(url, { tlsAuthoritiesFile, tlsIdentity });
  assert.equal((await ann.publish("queue/billing", "")).offset, 0n);
  await restartWithNewAuthority(broker);
  assert.equal((await ann.publish("queue/billing", "")).offset, 1n);
});

test("a certificate has to name the IP address that is dialled", WITH_BROKER, async (context) => {
  const { broker } = await Broker.connect(context);
  const file = (name: string): string => join(broker.place, name);
  broker.options.push(`--tls-certificate=${file("ann.pem")}`, `--tls-key=${file("ann.key")}`);
  await restartWithNewAuthority(broker, "IP:127.0.0.2,DNS:ip-address.invalid");
  const { promise: warning, resolve } = Promise.withResolvers<string>();
  const warn = (_: string, facts?: object): void => {
    resolve(JSON.stringify(facts));
  };
  await using client = new Client(broker.url.replace("http:", "https:"), {
    tlsAuthoritiesFile: file("ca.pem"),
    logger: { info: () => undefined, warn, error: warn },
  });
  const published = client.publish("queue/billing", "").then(() => "published");
  assert.match(await Promise.race([warning, published]), /certificate is for another host name/);
  await restartWithNewAuthority(broker);
  assert.equal(await published, "published");
});
