/** Reads a topic. After a lost connection, each partition continues at its last offset. */

import { Backoff } from "./backoff";
import type { Connection } from "./connection";
import { MillraceError, closed, fromWire, isTransient } from "./errors";
import * as protocol from "./generated/protocol";
import type { Logger } from "./log";
import { Mailbox } from "./mailbox";
import { Event } from "./message";
import type { Method } from "./route";
import type { Listener, Stream } from "./stream";
import { timestamp } from "./time";
import type { Draft } from "./wire";

/**
 * Position at which reading starts: an end of the topic, an offset, or the time at which a message
 * was stored.
 */
export type Position = "earliest" | "latest" | bigint | number | Date;

export const AHEAD_MESSAGES = 1_024;
export const AHEAD_BYTES = 8 << 20;

export const SUBSCRIBE: Method<protocol.SubscribeFrame, protocol.SubscribeReply> = {
  path: "/millrace.v1.StreamReader/Subscribe",
  write: protocol.writeSubscribeFrame,
  read: protocol.readSubscribeReply,
};

const READ: Method<protocol.ReadRequest, protocol.ReadResponse> = {
  path: "/millrace.v1.StreamReader/Read",
  write: protocol.writeReadRequest,
  read: protocol.readReadResponse,
};

const LOCATE: Method<protocol.LocateRequest, protocol.LocateResponse> = {
  path: "/millrace.v1.Routing/Locate",
  write: protocol.writeLocateRequest,
  read: protocol.readLocateResponse,
};

export interface Reading {
  readonly from: Position;
  readonly partition: number | undefined;
  /**
   * Whether the reader waits for new messages, instead of ending after the newest one at the start.
   */
  readonly isFollowing: boolean;
  readonly timeout: number;
}

export class Reader {
  readonly mailbox = new Mailbox<Event>(() => {
    this.#changed();
  });
  readonly #connection: Connection;
  readonly #address: string;
  readonly #reading: Reading;
  readonly #from: Draft<protocol.Position>;
  /** For each partition, the next offset to read, and the offset at which reading ends. */
  readonly #next = new Map<number, bigint>();
  readonly #ends = new Map<number, bigint>();
  /** The topic in which these offsets count. */
  #topicId = "";
  readonly #backoff = new Backoff();
  #stream: Stream<protocol.SubscribeFrame, protocol.SubscribeReply> | undefined;
  #expected = 0;
  #owedBytes = 0;
  #isScheduled = false;
  #hasEnded = false;

  constructor(connection: Connection, address: string, reading: Reading) {
    this.#connection = connection;
    this.#address = address;
    this.#reading = reading;
    this.#from = position(reading.from);
    if (reading.isFollowing) {
      this.#open();
    } else {
      this.#findEnds().then(
        () => {
          this.#open();
        },
        (error: unknown) => {
          this.#end(error as MillraceError);
        },
      );
    }
  }

  stop(): void {
    this.#end(closed());
  }

  #end(error: MillraceError | undefined): void {
    this.#hasEnded = true;
    this.#stream?.cancel();
    this.#stream = undefined;
    this.mailbox.end(error);
  }

  /** Asks for the first and last offset of each partition. */
  async #findEnds(): Promise<void> {
    const { timeout } = this.#reading;
    for (const partition of await this.#partitions()) {
      const request = { address: this.#address, partition, from: this.#from };
      const once = { ...request, messagesMax: 1, bytesMax: 1 };
      const answer = await this.#connection.call(READ, once, timeout, request);
      const { messages, next, available } = answer;
      this.#next.set(partition, messages.length > 0 ? messages[0].offset : next);
      this.#ends.set(partition, available?.end ?? next);
    }
  }

  async #partitions(): Promise<number[]> {
    const { partition, timeout } = this.#reading;
    if (partition !== undefined) {
      return [partition];
    }
    const request = { addresses: [this.#address] };
    const { located } = await this.#connection.call(LOCATE, request, timeout);
    const [{ shards, refused }] = located;
    if (refused !== undefined) {
      throw fromWire(refused);
    }
    return shards.map((_, number) => number);
  }

  get #isAtEnd(): boolean {
    const ends = [...this.#ends];
    const isBehind = ([partition, end]: [number, bigint]): boolean =>
      (this.#next.get(partition) ?? 0n) < end;
    return !this.#reading.isFollowing && !ends.some(isBehind);
  }

  #open(): void {
    if (this.#hasEnded) {
      return;
    }
    if (this.#isAtEnd) {
      this.#end(undefined);
      return;
    }
    const listener: Listener<protocol.SubscribeReply> = {
      heard: (reply, bytes) => {
        this.#heard(reply, bytes);
      },
      writable: () => {
        this.#changed();
      },
      outdated: () => {
        this.#stream?.cancel();
        this.#open();
      },
      ended: (error) => {
        this.#lost(error);
      },
    };
    try {
      // The leader of the first partition forwards those that other nodes lead.
      const subject = { address: this.#address, partition: this.#reading.partition };
      this.#stream = this.#connection.open(SUBSCRIBE, listener, subject);
    } catch (error) {
      this.#end(error as MillraceError);
      return;
    }
    const partitions = [...this.#next].map(([partition, offset]) => {
      return { partition, from: { offset } };
    });
    const { partition } = this.#reading;
    if (partition !== undefined && partitions.length === 0) {
      partitions.push({ partition, from: this.#from as { offset: bigint } });
    }
    this.#expected = AHEAD_MESSAGES;
    this.#owedBytes = 0;
    const credit = { messages: AHEAD_MESSAGES, bytes: AHEAD_BYTES };
    const allPartitions = this.#reading.isFollowing && partition === undefined;
    const open = { address: this.#address, from: this.#from, partitions, allPartitions, credit };
    this.#stream.send({ open: { ...open, topicId: this.#topicId } });
  }

  #lost(error: MillraceError | undefined): void {
    const stream = this.#stream;
    this.#stream = undefined;
    if (error !== undefined && !isTransient(error)) {
      this.#end(error);
      return;
    }
    void this.#connection.pause(stream, this.#backoff.delay(error?.retryAfter)).then(() => {
      this.#open();
    });
  }

  #changed(): void {
    if (!this.#isScheduled) {
      this.#isScheduled = true;
      setImmediate(() => {
        this.#isScheduled = false;
        this.#giveCredit();
      });
    }
  }

  #giveCredit(): void {
    const ahead = this.mailbox.length + this.#expected;
    this.mailbox.low = AHEAD_MESSAGES / 2;
    if (ahead * 2 > AHEAD_MESSAGES && this.#owedBytes * 2 < AHEAD_BYTES) {
      return;
    }
    const messages = Math.max(AHEAD_MESSAGES - ahead, 0);
    this.#stream?.send({ credit: { messages, bytes: this.#owedBytes } });
    this.#expected += messages;
    this.#owedBytes = 0;
  }

  #heard(reply: protocol.SubscribeReply, bytes: number): void {
    const { opened, messages, ping, gap } = reply;
    this.#backoff.reset();
    if (messages !== undefined) {
      this.#owedBytes += bytes;
      this.#read(messages.messages);
      this.#changed();
    } else if (ping !== undefined) {
      this.#stream?.send({ pong: {} });
    } else if (opened !== undefined) {
      this.#topicId = opened.topicId;
      for (const { partition, start } of opened.partitions) {
        this.#next.set(partition, this.#next.get(partition) ?? start);
      }
    } else if (gap !== undefined) {
      this.#skip(gap);
    }
    if (this.#isAtEnd) {
      this.#end(undefined);
    }
  }

  #read(messages: readonly protocol.StreamMessage[]): void {
    const events: Event[] = [];
    for (const stored of messages) {
      const { partition, offset } = stored;
      this.#expected = Math.max(this.#expected - 1, 0);
      if (offset < (this.#next.get(partition) ?? 0n)) {
        continue;
      }
      this.#next.set(partition, offset + 1n);
      const end = this.#ends.get(partition);
      if (end === undefined || offset < end) {
        events.push(new Event(stored));
      }
    }
    this.mailbox.put(events);
  }

  #skip(gap: protocol.Gap): void {
    const [partition, end] = [gap.partition, gap.missing?.end ?? 0n];
    logGap(this.#connection.log, this.#address, gap);
    if (end > (this.#next.get(partition) ?? 0n)) {
      this.#next.set(partition, end);
    }
  }
}

export function logGap(log: Logger, topic: string, { partition, missing }: protocol.Gap): void {
  const { first = 0n, end = 0n } = missing ?? {};
  const text = "millrace: retention or a restore removed messages before they were read";
  log.warn(text, { topic, partition, first, end });
}

export function position(from: Position): Draft<protocol.Position> {
  if (from === "earliest" || from === "latest") {
    return { [from]: {} };
  }
  if (from instanceof Date && !Number.isNaN(from.getTime())) {
    return { time: timestamp(from) };
  }
  const offset = Number.isSafeInteger(from) ? BigInt(Number(from)) : from;
  if (typeof offset === "bigint" && offset >= 0n) {
    return { offset };
  }
  const text = `from ${String(from)}: earliest, latest, an offset or a Date`;
  throw new TypeError(text);
}
