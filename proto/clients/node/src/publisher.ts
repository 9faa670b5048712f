/** Publishes over one stream at a time. Repeats unanswered batches with the same numbers. */

import { randomBytes } from "node:crypto";

import { Backlog, type Batch, Credit, type Item, toWire as batchToWire } from "./batch";
import { Backoff } from "./backoff";
import { ofTopic } from "./cancel";
import type { Connection } from "./connection";
import {
  CLOSED,
  MillraceError,
  NO_ANSWER,
  draining,
  fromWire,
  isTransient,
  withApplied,
} from "./errors";
import * as protocol from "./generated/protocol";
import { MESSAGES_LEVEL, knowsNewFields, newerField, tooOld } from "./level";
import { type Fields, type Payload, type Receipt, toWire } from "./message";
import { Refusals } from "./refusals";
import type { Method } from "./route";
import type { Listener, Stream } from "./stream";
import type { SendSpan, Tracing } from "./tracing";
import { Writer } from "./wire";

/** Size of the buffer for messages without an answer. Publishing waits while it is full. */
const ROOM_BYTES = 16 << 20;
/** Estimated overhead of a message in this buffer. */
const ITEM_COST_BYTES = 256;
const FRAMES_IN_FLIGHT_MAX = 64;
/**
 * With this many waiting bytes, they are sent at once and not at the end of the event loop's turn.
 */
const EAGER_BYTES = 256 << 10;
/**
 * A message of at least this size gets a batch of its own, because a broker refuses whole batches.
 */
const ALONE_BYTES = 64 << 10;
/** Time for which a stream without messages stays open. */
const IDLE_MS = 10_000;
const RECORDS_CHUNK_BYTES = 64 << 10;

const PUBLISH: Method<protocol.PublishFrame, protocol.PublishReply> = {
  path: "/millrace.v1.Publisher/PublishStream",
  write: protocol.writePublishFrame,
  read: protocol.readPublishReply,
};

const DURABILITY = new Map<number, Receipt["durability"]>([
  [protocol.Durability.MAJORITY_SYNCED, "synced"],
  [protocol.Durability.REPLICATED, "replicated"],
]);

interface PublisherSettings {
  /** Time in milliseconds for which a message is sent again. */
  timeout: number;
  partition: number | undefined;
  tracing: Tracing | undefined;
}

/** Publishes messages to one address in batches, and keeps their order. */
export class Publisher {
  readonly #connection: Connection;
  readonly #address: string;
  readonly #timeout: number;
  /**
   * The client's set of publishers with unanswered messages or unreported refusals. This publisher
   * adds and removes itself.
   */
  readonly #busy: Set<Publisher>;
  readonly #partition: number | undefined;
  readonly #tracing: Tracing | undefined;
  readonly #records = new Writer(RECORDS_CHUNK_BYTES);
  readonly #backlog = new Backlog((items) => {
    const text = "the caller has given up";
    this.#failItems(items, new MillraceError(NO_ANSWER, text, { applied: "unknown" }));
  });
  readonly #producer = randomBytes(16);
  readonly #sent = new Map<number, Batch[]>();
  readonly #backoff = new Backoff();
  #stream: Stream<protocol.PublishFrame, protocol.PublishReply> | undefined;
  /** State of the stream: the number of frames sent, and whether it accepts more. */
  #sequence = 0;
  #credit = new Credit();
  #isDraining = false;
  #hasDecided = false;
  /**
   * The first transient refusal on the stream; later ones only keep the order. All other messages
   * wait for the next stream.
   */
  #refusal: MillraceError | undefined;
  #timer: NodeJS.Timeout | undefined;
  /** Whether the next stream waits after a failure. */
  #isPausing = false;
  #isScheduled = false;
  #eagerBytes = 0;
  #room = ROOM_BYTES;
  #waiting: (() => void)[] = [];
  readonly #refusals = new Refusals();
  /** Number of calls of `send`. */
  #sends = 0;
  /**
   * Set while the client asks the cluster for its feature level. Messages wait for this, so that
   * they stay in order.
   */
  #asking: Promise<boolean | MillraceError> | undefined;

  /** @internal */
  constructor(
    connection: Connection,
    address: string,
    busy: Set<Publisher>,
    { timeout, partition, tracing }: PublisherSettings,
  ) {
    this.#connection = connection;
    this.#address = address;
    this.#timeout = timeout;
    this.#busy = busy;
    this.#partition = partition;
    this.#tracing = tracing;
  }

  /**
   * Adds a message to the buffer, and waits only while the buffer is full. `flush` reports errors.
   */
  send(payload: Payload | null, fields: Fields = {}): Promise<void> {
    const index = this.#sends++;
    const message = toWire(payload, fields);
    const add = (): void => {
      this.#add(message, ignore, index);
    };
    const obstacle = this.#obstacle(message);
    if (obstacle !== undefined) {
      return obstacle.then(add);
    }
    add();
    return Promise.resolve();
  }

  /** Waits until all messages are answered. Throws `PublishError`, which names the refused ones. */
  async flush(): Promise<void> {
    while (this.#hasWork) {
      await this.#change();
    }
    this.#busy.delete(this);
    this.#refusals.report();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.flush();
  }

  /** @internal Resolves when the message is stored. */
  async publish(
    payload: Payload | null,
    fields: Fields,
    isWanted?: () => boolean,
  ): Promise<Receipt> {
    const message = toWire(payload, fields);
    await this.#obstacle(message);
    return new Promise((resolve, reject) => {
      const decided: Item["decided"] = (outcome) => {
        if (outcome instanceof MillraceError) {
          reject(outcome);
        } else {
          resolve(outcome);
        }
      };
      this.#add(message, decided, undefined, isWanted);
    });
  }

  /** Returns a promise to wait for before the message is added, if there is one. */
  #obstacle(message: ReturnType<typeof toWire>): Promise<void> | undefined {
    const field = this.#connection.level >= MESSAGES_LEVEL ? undefined : this.#newerField(message);
    if (field === undefined && this.#asking === undefined) {
      return this.#room > 0 ? undefined : this.#roomFor();
    }
    this.#asking ??= this.#ask();
    return this.#asking.then((answer) => {
      if (field !== undefined && answer !== true) {
        throw answer === false ? tooOld(field) : answer;
      }
      return this.#roomFor();
    });
  }

  #newerField(message: ReturnType<typeof toWire>): string | undefined {
    return this.#partition === undefined ? newerField(message) : "ignoreKeys";
  }

  async #ask(): Promise<boolean | MillraceError> {
    try {
      return await knowsNewFields(this.#connection, this.#timeout);
    } catch (error) {
      return error as MillraceError;
    } finally {
      this.#asking = undefined;
    }
  }

  async #roomFor(): Promise<void> {
    while (this.#room <= 0) {
      await this.#change();
    }
  }

  /** Resolves when the buffer may have room, or all messages may be answered. */
  #change(): Promise<void> {
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  get #hasWork(): boolean {
    return !this.#backlog.isEmpty || this.#sent.size > 0;
  }

  #add(
    message: ReturnType<typeof toWire>,
    decided: Item["decided"],
    index?: number,
    isWanted?: () => boolean,
  ): void {
    const span = this.#tracing?.send(this.#address);
    if (span !== undefined) {
      message.traceparent ||= span.traceparent;
    }
    protocol.writeMessage(this.#records, message);
    const size = this.#records.length;
    this.#records.varint(size);
    const isNamed = Boolean(message.dedupId);
    const record = this.#records.take();
    this.#backlog.waiting.push({
      record,
      key: this.#partition === undefined ? keyName(message) : "",
      isNamed,
      isAlone: isNamed || size >= ALONE_BYTES,
      since: performance.now(),
      index,
      isWanted,
      decided: span === undefined ? decided : ending(span, decided),
    });
    this.#busy.add(this);
    this.#room -= record.length + ITEM_COST_BYTES;
    this.#eagerBytes += record.length;
    if (this.#eagerBytes >= EAGER_BYTES) {
      this.#work();
    } else if (!this.#isScheduled) {
      this.#isScheduled = true;
      setImmediate(() => {
        this.#work();
      });
    }
  }

  /** Sends waiting messages, and opens a stream if there is none. */
  #work(): void {
    this.#isScheduled = false;
    this.#eagerBytes = 0;
    const stream = this.#stream;
    if (stream === undefined) {
      if (!this.#isPausing && this.#hasWork) {
        this.#open();
      }
      return;
    }
    const isLeaving = this.#isDraining || stream.isOutdated;
    while (!stream.isFull && !isLeaving && this.#sent.size < FRAMES_IN_FLIGHT_MAX) {
      const batches = this.#backlog.next(this.#credit);
      if (batches.length === 0) {
        break;
      }
      this.#send(stream, batches);
    }
    if (isLeaving && this.#sent.size === 0) {
      stream.cancel();
      this.#ended(undefined);
      return;
    }
    clearTimeout(this.#timer);
    this.#timer = this.#hasWork
      ? undefined
      : setTimeout(() => {
          this.#leave();
        }, IDLE_MS);
  }

  #open(): void {
    this.#sequence = 0;
    this.#credit = new Credit();
    this.#isDraining = false;
    this.#hasDecided = false;
    this.#refusal = undefined;
    try {
      const work = (): void => {
        this.#work();
      };
      // For a topic whose partitions have different leaders, that of partition 0 forwards the rest.
      const subject = { address: this.#address, partition: this.#partition };
      const listener: Listener<protocol.PublishReply> = {
        heard: (reply) => {
          this.#heard(reply);
        },
        writable: work,
        outdated: work,
        // After a refusal, the broker ends the stream with NOT_LEADER, whatever the cause.
        cause: (error) => (error.reason === "NOT_LEADER" ? this.#refusal : undefined),
        ended: (error) => {
          this.#ended(error);
        },
      };
      this.#stream = this.#connection.open(PUBLISH, listener, subject);
    } catch (error) {
      this.#lost(error as MillraceError);
    }
  }

  /** Closes the stream, because nothing was published for a while. */
  #leave(): void {
    this.#timer = undefined;
    this.#stream?.cancel();
    this.#stream = undefined;
  }

  #send(stream: Stream<protocol.PublishFrame, protocol.PublishReply>, batches: Batch[]): void {
    this.#sequence += 1;
    this.#sent.set(this.#sequence, batches);
    const producer = { id: this.#producer, floor: this.#backlog.floor };
    stream.send({
      sequence: this.#sequence,
      address: this.#address,
      batches: batches.map((batch) => batchToWire(batch, producer)),
      partition: this.#partition,
      ignoreKeys: this.#partition !== undefined,
    });
  }

  #heard(reply: protocol.PublishReply): void {
    const { credit, decision, drain } = reply;
    if (credit !== undefined) {
      this.#credit.messages += credit.messages;
      this.#credit.bytes += credit.bytes;
    } else if (drain !== undefined) {
      this.#isDraining = true;
    } else if (decision !== undefined) {
      this.#hasDecided = true;
      this.#decide(decision);
    }
    this.#work();
  }

  #decide({ sequence, results }: protocol.PublishDecision): void {
    const batches = this.#sent.get(sequence);
    if (batches?.length !== results.length) {
      throw new RangeError(`a decision on frame ${sequence} does not fit it`);
    }
    this.#sent.delete(sequence);
    for (const [place, batch] of batches.entries()) {
      const { acknowledged, refused } = results[place];
      if (acknowledged !== undefined) {
        this.#acknowledged(batch, acknowledged);
      } else if (refused !== undefined) {
        this.#refused(batch, fromWire(refused));
      }
    }
  }

  #acknowledged(batch: Batch, ack: protocol.Acknowledgement): void {
    const { partition, replicas, duplicate, offsets } = ack;
    const durability = DURABILITY.get(ack.durability) ?? "received";
    const isQueue = this.#address.startsWith("queue/");
    this.#backlog.decided(batch);
    for (const [place, item] of batch.items.entries()) {
      const offset = offsets && offsets.first + BigInt(place);
      const receipt = { partition, offset, durability, replicas, duplicate };
      item.decided(isQueue ? receipt : ofTopic(receipt));
    }
    this.#free(batch.items);
  }

  #refused(batch: Batch, error: MillraceError): void {
    const isAtFault = error.reason === "INVALID_ARGUMENT" || error.reason === "MESSAGE_TOO_LARGE";
    if (isTransient(error) && performance.now() - batch.items[0].since < this.#timeout) {
      // Send nothing more on this stream, so that later messages cannot overtake this batch.
      this.#isDraining = true;
      this.#refusal ??= error;
      batch.isAttempted ||= error.applied !== "no";
      this.#backlog.putBack([batch]);
    } else if (isAtFault && batch.items.length > 1 && !batch.isAttempted) {
      // Only some of the messages are invalid. Send each one alone to find them.
      this.#backlog.decided(batch);
      for (const item of batch.items) {
        item.isAlone = true;
      }
      this.#backlog.waiting.replace([...batch.items, ...this.#backlog.waiting.items()]);
    } else {
      this.#fail(batch, error);
    }
  }

  #fail(batch: Batch, error: MillraceError): void {
    this.#backlog.decided(batch);
    this.#failItems(batch.items, batch.isAttempted ? withApplied(error, "unknown") : error);
  }

  #failItems(items: readonly Item[], error: MillraceError): void {
    for (const item of items) {
      if (item.index !== undefined) {
        this.#refusals.add(item.index, item.record, error);
      }
      item.decided(error);
    }
    this.#free(items);
  }

  #free(items: readonly Item[]): void {
    for (const item of items) {
      this.#room += item.record.length + ITEM_COST_BYTES;
    }
    if (!this.#hasWork && this.#refusals.count === 0) {
      this.#busy.delete(this);
    }
    if (this.#room > 0 || !this.#hasWork) {
      const waiting = this.#waiting;
      this.#waiting = [];
      for (const resolve of waiting) {
        resolve();
      }
    }
  }

  #ended(error: MillraceError | undefined): void {
    clearTimeout(this.#timer);
    const stream = this.#stream;
    this.#stream = undefined;
    if (this.#hasDecided) {
      this.#backoff.reset();
    }
    if (error === undefined && this.#isDraining && stream !== undefined) {
      this.#connection.failed(stream, this.#refusal ?? draining());
    }
    this.#lost(error);
    if (error === undefined && !this.#isDraining && stream?.isOutdated === true) {
      this.#work();
      return;
    }
    if (!this.#hasWork) {
      return;
    }
    this.#isPausing = true;
    const delay = this.#backoff.delay((this.#refusal ?? error)?.retryAfter);
    void this.#connection.pause(stream, delay).then(() => {
      this.#isPausing = false;
      this.#work();
    });
  }

  /** Prepares unanswered messages for the next stream, or fails them. */
  #lost(error: MillraceError | undefined): void {
    const sent = [...this.#sent.values()].flat();
    this.#sent.clear();
    if (error !== undefined && !isTransient(error)) {
      for (const batch of sent) {
        // The broker may still store batches that were in flight when the client closed.
        batch.isAttempted ||= error.reason === CLOSED;
      }
      const batches = [...sent, ...this.#backlog.again];
      const waiting = this.#backlog.waiting.items();
      this.#backlog.again = [];
      this.#backlog.waiting.replace([]);
      for (const batch of batches) {
        this.#fail(batch, error);
      }
      this.#failItems(waiting, error);
      return;
    }
    for (const batch of sent) {
      batch.isAttempted ||= error?.applied !== "no";
    }
    this.#backlog.putBack(sent);
    this.#backlog.dropGivenUp();
    if (error !== undefined) {
      this.#giveUp(withApplied(error, "no"));
    }
  }

  /** Fails messages that no server has accepted within the time limit. */
  #giveUp(error: MillraceError): void {
    const { again, waiting } = this.#backlog;
    const isLate = (item: Item | undefined): item is Item =>
      item !== undefined && performance.now() - item.since > this.#timeout;
    while (isLate(again[0]?.items[0])) {
      this.#fail(again.shift() as Batch, error);
    }
    while (isLate(waiting.first())) {
      this.#failItems([waiting.shift() as Item], error);
    }
  }
}

/**
 * Returns a name that is different for each key. Names of binary keys begin with a character that
 * no text has.
 */
function keyName({ key = "", binaryKey }: ReturnType<typeof toWire>): string {
  return binaryKey === undefined ? key : `\ud800${Buffer.from(binaryKey).toString("latin1")}`;
}

function ignore(): void {
  // `flush` reports the outcome.
}

/** Ends a span before the outcome of its message is reported. */
function ending(span: SendSpan, decided: Item["decided"]): Item["decided"] {
  return (outcome) => {
    span.end(outcome instanceof MillraceError ? outcome : undefined);
    decided(outcome);
  };
}
