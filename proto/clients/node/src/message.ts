/** Messages, and the answers to publishes. */

import { isUtf8 } from "node:buffer";

import * as check from "./arguments";
import * as protocol from "./generated/protocol";
import { type HeaderValue, type Headers, headerFromWire, headersToWire } from "./headers";
import { date, duration, milliseconds, timestamp } from "./time";
import { type Draft, decode } from "./wire";

/** Maximum length of a key in the text field of the protocol. */
const TEXT_KEY_BYTES_MAX = 256;

/** The optional fields of a message. */
export interface Fields {
  /**
   * Messages of a topic with the same key stay in order. `""` means that there is no key; an empty
   * `Uint8Array` is an empty key.
   */
  key?: string | Uint8Array | undefined;
  /** Words separated by dots, which the patterns of bindings match. */
  subject?: string | undefined;
  headers?: Headers;
  /** Id that the publisher gives to the message. */
  id?: string | undefined;
  /** Kind of the message, such as `OrderPlaced`. */
  type?: string | undefined;
  contentType?: string | undefined;
  /** Encoding of the payload, such as `gzip`. */
  contentEncoding?: string | undefined;
  /** Id that connects a request with its answer. */
  correlationId?: string | undefined;
  /** Address for the answer. */
  replyTo?: string | undefined;
  /** Name of the program that publishes the message. */
  appId?: string | undefined;
  /** The user on whose behalf the message is published. Not verified by brokers. */
  userId?: string | undefined;
  /** The W3C trace context. */
  traceparent?: string | undefined;
  /** Other messages with this id are not stored, for as long as `dedup.window` says. */
  dedupId?: string | undefined;
  /** 0 to 255. Messages with a higher priority are delivered first. */
  priority?: number | undefined;
  /** Time in milliseconds until the message expires. */
  ttl?: number | undefined;
  /** Earliest time at which queues deliver the message. */
  deliverAt?: Date | undefined;
  /** Sets `deliverAt` to this many milliseconds after the call of `publish` or `send`. */
  delay?: number | undefined;
  /** Time at which the message was created, by the publisher's clock. */
  producedAt?: Date | undefined;
  origin?: Origin | undefined;
}

/** The original header of a message that the broker converted from another protocol. */
export interface Origin {
  readonly protocol: string;
  readonly header: Uint8Array;
}

/** Content of a message. Text is encoded as UTF-8. */
export type Payload = string | Uint8Array;

/** Acknowledgement of a message. */
export interface Receipt {
  readonly partition: number;
  /** Missing if the queue or topic answers before the offset is known. */
  readonly offset: bigint | undefined;
  readonly durability: "synced" | "replicated" | "received";
  readonly replicas: number;
  /** Whether an earlier attempt had already stored the message. */
  readonly duplicate: boolean;
}

/** Why and where a message became a dead letter. */
export interface Death {
  /** The queue in which the message became a dead letter, and its offset there. */
  readonly queue: string;
  readonly offset: bigint;
  readonly reason: "max_deliveries" | "rejected" | "expired" | "displaced" | "other";
  /** Reason that the consumer gave. */
  readonly note: string;
  readonly attempts: number;
  readonly diedAt: Date;
  /** How many times the message has become a dead letter, including this one. */
  readonly count: number;
}

/** The fields of a received message that its publisher has set. Others are empty. */
export class Message {
  /** Also empty if the message has no payload; see `hasPayload`. */
  readonly payload: Buffer;
  /** `false` means that the value of the message's key was deleted. */
  readonly hasPayload: boolean;
  /** Also empty if the key is not a text; see `keyBytes`. */
  readonly key: string;
  readonly subject: string;
  readonly headers: readonly (readonly [string, HeaderValue])[];
  readonly id: string;
  readonly type: string;
  readonly contentType: string;
  readonly contentEncoding: string;
  readonly correlationId: string;
  readonly replyTo: string;
  readonly appId: string;
  readonly userId: string;
  readonly traceparent: string;
  readonly priority: number | undefined;
  readonly ttl: number | undefined;
  readonly deliverAt: Date | undefined;
  readonly producedAt: Date | undefined;
  readonly origin: Origin | undefined;
  readonly #binaryKey: Uint8Array | undefined;

  /** @internal */
  constructor(wire: protocol.Message) {
    const { binaryKey, ttl, deliverAt, producedAt } = wire;
    this.payload = wire.payload as Buffer;
    this.hasPayload = !wire.noPayload;
    this.key = binaryKey === undefined ? wire.key : text(binaryKey);
    this.#binaryKey = binaryKey;
    this.subject = wire.subject;
    this.headers = wire.headers.length === 0 ? NO_HEADERS : wire.headers.map(headerFromWire);
    this.id = wire.id;
    this.type = wire.type;
    this.contentType = wire.contentType;
    this.contentEncoding = wire.contentEncoding;
    this.correlationId = wire.correlationId;
    this.replyTo = wire.replyTo;
    this.appId = wire.appId;
    this.userId = wire.userId;
    this.traceparent = wire.traceparent;
    this.priority = wire.priority;
    this.ttl = ttl && milliseconds(ttl);
    this.deliverAt = deliverAt && date(deliverAt);
    this.producedAt = producedAt && date(producedAt);
    this.origin = wire.origin;
  }

  /** The key as bytes; missing if there is none. */
  get keyBytes(): Uint8Array | undefined {
    return this.#binaryKey ?? (this.key === "" ? undefined : Buffer.from(this.key));
  }

  /** The value of the first header with this name. */
  header(name: string): HeaderValue | undefined {
    return this.headers.find(([known]) => known === name)?.[1];
  }
}

/** A message that was read from a topic. */
export class Event extends Message {
  readonly partition: number;
  readonly offset: bigint;
  readonly storedAt: Date;
  readonly #turn: Turn | undefined;

  /** @internal */
  constructor(wire: protocol.StreamMessage, turn?: Turn) {
    super(wire.message ?? NO_MESSAGE);
    this.partition = wire.partition;
    this.offset = wire.offset;
    this.storedAt = date(wire.storedAt);
    this.#turn = turn;
  }

  /** @internal */
  static turn(event: Event): Turn | undefined {
    return event.#turn;
  }
}

/** @internal One call of a group's handler, as a commit needs to know it. */
export interface Turn {
  readonly open: Draft<protocol.SubscribeOpen>;
  readonly epoch: number;
  /** Whether a commit was given the message, so that only its success moves the cursor. */
  isInCommit?: boolean;
  isCommitted: boolean;
  /** Whether the last commit has failed for a temporary reason. */
  mayCommitLater?: boolean;
}

export const NO_MESSAGE = decode(protocol.readMessage, Buffer.alloc(0));

const NO_HEADERS: Message["headers"] = [];

const TEXT_FIELDS = [
  "subject",
  "id",
  "type",
  "contentType",
  "contentEncoding",
  "correlationId",
  "replyTo",
  "appId",
  "userId",
  "traceparent",
  "dedupId",
] as const;
const OTHER_FIELDS = [
  "key",
  "headers",
  "priority",
  "ttl",
  "deliverAt",
  "delay",
  "producedAt",
  "origin",
];
/** The other properties of a received message, which a program may pass on as the fields. */
const RECEIVED = new Set([
  "payload",
  "hasPayload",
  "partition",
  "offset",
  "attempts",
  "lastAttempt",
  "enqueuedAt",
  "storedAt",
  "death",
]);
const PRIORITY_MAX = 255;

/** Converts a message for the protocol. A payload of `null` means that there is none. */
export function toWire(payload: Payload | null, fields: Fields): Draft<protocol.Message> {
  const body = typeof payload === "string" ? Buffer.from(payload) : payload;
  if (body !== null && !(body instanceof Uint8Array)) {
    throw new TypeError("a payload is a string, a Buffer, a Uint8Array or null");
  }
  const message: Draft<protocol.Message> = body === null ? { noPayload: true } : { payload: body };
  for (const [name, value] of Object.entries<unknown>({ ...fields })) {
    if (value !== undefined && value !== null) {
      const field = fieldToWire(name, value);
      if (field.deliverAt !== undefined && message.deliverAt !== undefined) {
        throw new TypeError("a message has `delay` or `deliverAt`, not both");
      }
      Object.assign(message, field);
    }
  }
  return message;
}

function fieldToWire(name: string, value: unknown): Draft<protocol.Message> {
  switch (name) {
    case "key":
      return keyToWire(value instanceof Uint8Array ? value : check.text(name, value));
    case "headers":
      if (typeof value !== "object") {
        throw check.wrong(name, value, "an object, or a list of pairs");
      }
      return { headers: headersToWire(value as Headers) };
    case "priority": {
      const priority = check.numeric(value);
      if (!Number.isInteger(priority) || priority < 0 || priority > PRIORITY_MAX) {
        throw check.wrong(name, value, `a whole number from 0 to ${PRIORITY_MAX}`);
      }
      return { priority };
    }
    case "ttl":
      return { ttl: duration(check.span(name, value) ?? 0) };
    case "delay": {
      const delay = check.span(name, value) ?? 0;
      if (delay < 0) {
        throw check.wrong(name, value, "must not be negative");
      }
      return { deliverAt: timestamp(new Date(Date.now() + Math.ceil(delay))) };
    }
    case "deliverAt":
    case "producedAt":
      return { [name]: timestamp(check.moment(name, value)) };
    case "origin":
      return { origin: value as Origin };
    default:
  }
  if (TEXT_FIELDS.some((known) => known === name)) {
    return { [name]: check.text(name, value) };
  }
  if (RECEIVED.has(name)) {
    return {};
  }
  const known = [...TEXT_FIELDS, ...OTHER_FIELDS].sort().join(", ");
  throw new TypeError(`a message has no ${JSON.stringify(name)}, but it can have ${known}`);
}

/**
 * Writes texts to the field that all brokers and clients support, and other keys to the new one.
 */
function keyToWire(key: string | Uint8Array): Draft<protocol.Message> {
  // UTF-8 has at most three bytes for each UTF-16 unit of a string.
  if (typeof key === "string" && key.length * 3 <= TEXT_KEY_BYTES_MAX) {
    return { key };
  }
  const bytes = typeof key === "string" ? Buffer.from(key) : key;
  const short = bytes.length > TEXT_KEY_BYTES_MAX ? "" : text(bytes);
  return short === "" ? { binaryKey: bytes } : { key: short };
}

/** Decodes UTF-8. Returns an empty string if the bytes are not a text. */
function text(bytes: Uint8Array): string {
  return isUtf8(bytes) ? Buffer.from(bytes).toString() : "";
}

export function deathFromWire(wire: protocol.Death | undefined): Death | undefined {
  if (wire === undefined) {
    return undefined;
  }
  const { queue, offset, note, attempts, count } = wire;
  const { MAX_DELIVERIES, REJECTED, EXPIRED, DISPLACED } = protocol.DeathReason;
  const known = new Map<number, Death["reason"]>([
    [MAX_DELIVERIES, "max_deliveries"],
    [REJECTED, "rejected"],
    [EXPIRED, "expired"],
    [DISPLACED, "displaced"],
  ]);
  const reason = known.get(wire.reason) ?? "other";
  return { queue, offset, reason, note, attempts, diedAt: date(wire.diedAt), count };
}
