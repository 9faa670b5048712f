import assert from "node:assert/strict";
import { test } from "node:test";

import { complete } from "../src/address";
import { servers } from "../src/connection";
import { crc32c } from "../src/crc32c";
import * as protocol from "../src/generated/protocol";
import type { HeaderValue } from "../src/headers";
import { newerField } from "../src/level";
import { Mailbox } from "../src/mailbox";
import { Message, toWire } from "../src/message";
import { date, duration, timestamp } from "../src/time";
import { decode, encode } from "../src/wire";

test("short addresses are completed", () => {
  const whole = {
    "queue/billing": "queue/shop/billing",
    "queue/other/billing": "queue/other/billing",
    "queue/billing/dead": "queue/shop/billing/dead",
    "queue/other/billing/dead": "queue/other/billing/dead",
    "topic/dead": "topic/shop/dead",
    "topic/other/dead": "topic/other/dead",
  };
  for (const [short, expected] of Object.entries(whole)) {
    assert.equal(complete(short, "shop", ["queue", "topic"]), expected);
  }
});

test("a wrong address or server is named", () => {
  for (const wrong of ["billing", "queue/", "queue//x", "queues/x", "topic/a/b/c", "dead/x"]) {
    assert.throws(() => complete(wrong, "shop", ["queue", "topic"]), { message: RegExp(wrong) });
  }
  assert.throws(() => complete("topic/x", "shop", ["queue"]), /write queue\/NAME/);
  for (const wrong of ["main:7070", "ftp://main", "http://", "http://a:1,b:2"]) {
    assert.throws(() => servers(wrong), /write http:\/\/HOST:PORT/);
  }
});

test("the checksum is CRC-32C", () => {
  // From RFC 3720, B.4, and the check value of the catalogue of CRC algorithms.
  assert.equal(crc32c(Buffer.alloc(32)), 0x8a9136aa);
  assert.equal(crc32c(Buffer.alloc(32, 0xff)), 0x62a8ab43);
  assert.equal(crc32c(Buffer.from([...Array(32).keys()])), 0x46dd794e);
  for (let offset = 0; offset < 9; offset += 1) {
    // The result must not depend on the alignment of the bytes.
    const bytes = new Uint8Array(new ArrayBuffer(32), offset, 9);
    bytes.set(Buffer.from("123456789"));
    assert.equal(crc32c(bytes), 0xe3069283);
    assert.equal(crc32c(bytes.subarray(0, 1)), 0x90f599e3);
  }
});

test("headers keep type and order", () => {
  const headers: [string, HeaderValue][] = [
    ["b", "text"],
    ["a", Buffer.from([255])],
    ["b", -5],
    ["c", 0.5],
    ["d", true],
    ["e", new Date("1969-12-31T09:30:00.123Z")],
    ["f", ""],
    ["g", 2n ** 63n - 1n],
    ["h", -(2n ** 63n)],
    ["i", null],
    ["j", [1, null, ["deep"], {}]],
    ["k", { z: true, a: [{ b: 0.5 }] }],
  ];
  const sent = encode(protocol.writeMessage, toWire("ä", { headers, key: "k" }));
  const message = new Message(decode(protocol.readMessage, sent));
  assert.deepEqual(message.headers, headers);
  assert.equal(message.payload.toString(), "ä");
  assert.equal(message.header("b"), "text");
  assert.equal(message.header("z"), undefined);
  const byName = toWire("", { headers: { one: 1, two: "2" } });
  assert.deepEqual(byName.headers, [
    { name: "one", integer: 1n },
    { name: "two", text: "2" },
  ]);
});

test("a key of any content comes back, and a text stays one", () => {
  for (const [key, isText] of [
    ["c7", true],
    [Buffer.from("c7"), true],
    ["é".repeat(128), true],
    ["é".repeat(129), false],
    [Buffer.from([255]), false],
    [new Uint8Array(), false],
  ] as const) {
    const wire = toWire("", { key });
    assert.deepEqual([wire.key !== undefined, wire.binaryKey !== undefined], [isText, !isText]);
    const message = new Message(decode(protocol.readMessage, encode(protocol.writeMessage, wire)));
    assert.deepEqual(message.keyBytes, Buffer.from(key));
    assert.equal(message.key, Buffer.from(key).toString().replace("\ufffd", ""));
  }
  assert.equal(new Message(decode(protocol.readMessage, Buffer.alloc(0))).keyBytes, undefined);
});

test("only fields that old brokers ignore need a newer one", () => {
  const old = { key: "k", subject: "s", id: "i", headers: { a: 1 }, replyTo: "r", dedupId: "d" };
  assert.equal(newerField(toWire("x", old)), undefined);
  assert.equal(newerField(toWire("x", { priority: 0 })), "priority");
  assert.equal(newerField(toWire("x", { type: "t" })), "type");
  assert.equal(newerField(toWire(null, old)), "noPayload");
});

test("what cannot be sent is named", () => {
  const wrong = { total: [1, new Map()] } as unknown as Record<string, HeaderValue>;
  assert.throws(() => toWire("", { headers: wrong }), /header "total"/);
  assert.throws(() => toWire({ a: 1 } as unknown as string, {}), /a payload is a string/);
});

test("numbers of 64 bits lose no digits", () => {
  for (const offset of [0n, 127n, 128n, 2n ** 32n, 2n ** 53n + 1n, 2n ** 64n - 1n]) {
    const sent = encode(protocol.writeStreamMessage, { offset, partition: 300 });
    const { partition, offset: read } = decode(protocol.readStreamMessage, sent);
    assert.deepEqual([read, partition], [offset, 300]);
  }
  for (const bytes of [0, 127, 2 ** 31, 2 ** 32, Number.MAX_SAFE_INTEGER]) {
    const sent = encode(protocol.writePublishCredit, { bytes });
    assert.equal(decode(protocol.readPublishCredit, sent).bytes, bytes);
  }
});

test("a message that is cut off is refused", () => {
  const whole = encode(protocol.writeDeliveries, {
    deliveries: [{ message: { payload: Buffer.alloc(300), key: "k" }, tag: "\u00ff1", offset: 7n }],
  });
  const [delivery] = decode(protocol.readDeliveries, whole).deliveries;
  assert.deepEqual([delivery.tag, delivery.message?.payload.length], ["\u00ff1", 300]);
  for (let length = 1; length < whole.length; length += 1) {
    assert.throws(() => decode(protocol.readDeliveries, whole.subarray(0, length)), /cut off/);
  }
});

test("fields of later versions are passed over", () => {
  const sent = encode(protocol.writeHeader, { name: "n", decimal: 0.5, text: "t", integer: 300n });
  assert.deepEqual(decode(protocol.readPing, sent), {});
});

test("times keep their milliseconds", () => {
  for (const moment of [new Date("2026-01-31T09:30:00.123Z"), new Date(-1)]) {
    assert.deepEqual(date(timestamp(moment)), moment);
  }
  assert.deepEqual(duration(1_500), { seconds: 1, nanos: 5e8 });
});

test("a message that may not be taken is passed over", () => {
  const mailbox = new Mailbox<string>(
    () => undefined,
    (text) => text !== "expired",
  );
  mailbox.put(["expired", "fresh", "expired"]);
  assert.deepEqual([mailbox.take(), mailbox.take()], ["fresh", undefined]);
});
