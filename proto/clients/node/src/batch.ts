/** Messages without an answer, and the batches in which they are sent. */

import { crc32c } from "./crc32c";
import { Deque } from "./deque";
import type { MillraceError } from "./errors";
import type * as protocol from "./generated/protocol";
import type { Receipt } from "./message";
import type { Draft } from "./wire";

const FRAME_MESSAGES_MAX = 10_000;
const FRAME_BATCHES_MAX = 256;
const FRAME_BYTES_MAX = 1 << 20;

/** A message without an answer. */
export interface Item {
  /** The length of the encoded message, followed by the message. */
  readonly record: Buffer;
  readonly key: string;
  /**
   * Whether the message has a dedup id. Repeats are recognised by it, not by the number of the
   * batch.
   */
  readonly isNamed: boolean;
  /** Whether the message gets a batch of its own. */
  isAlone: boolean;
  /** Time at which the program published the message, by `performance.now()`. */
  readonly since: number;
  /** For `send`: the number of its earlier calls. */
  readonly index: number | undefined;
  /** For a message that its caller can give up: whether it still waits. */
  readonly isWanted: (() => boolean) | undefined;
  decided(outcome: Receipt | MillraceError): void;
}

/**
 * Messages that are stored either all or not at all. The broker recognises a repeated batch by its
 * number.
 */
export interface Batch {
  readonly items: Item[];
  readonly number: number;
  readonly sentAt: number;
  /** Whether an earlier attempt has an unknown outcome. */
  isAttempted: boolean;
}

/** The messages and bytes that the client may still send on this stream. */
export class Credit {
  messages = 0;
  bytes = 0;

  pay(messages: number, bytes: number): boolean {
    if (this.messages < messages || this.bytes < bytes) {
      return false;
    }
    this.messages -= messages;
    this.bytes -= bytes;
    return true;
  }
}

/**
 * The messages to send, in order: first the batches that are repeated, then messages that were
 * never sent.
 */
export class Backlog {
  /** Batches to repeat, in order of their numbers. */
  again: Batch[] = [];
  readonly waiting = new Deque<Item>();
  /** Numbers of the batches without an answer, in ascending order. */
  readonly #undecided = new Set<number>();
  #number = 0;
  readonly #dropped: (items: readonly Item[]) => void;

  /** `dropped` gets the messages that are not sent, because their callers have given up. */
  constructor(dropped: (items: readonly Item[]) => void) {
    this.#dropped = dropped;
  }

  get isEmpty(): boolean {
    return this.again.length === 0 && this.waiting.length === 0;
  }

  /** The lowest number of a batch without an answer. */
  get floor(): number {
    const [first = this.#number] = this.#undecided;
    return first;
  }

  decided(batch: Batch): void {
    this.#undecided.delete(batch.number);
  }

  putBack(batches: readonly Batch[]): void {
    this.again = [...this.again, ...batches].sort((one, other) => one.number - other.number);
  }

  /** Removes the messages that would be sent next, as long as their callers have given up. */
  dropGivenUp(): void {
    // A batch that was sent cannot change, so it stays if somebody waits for a part of it.
    while (this.again.at(0)?.items.every(isGivenUp) === true) {
      const batch = this.again.shift() as Batch;
      this.decided(batch);
      this.#dropped(batch.items);
    }
    while (isGivenUp(this.waiting.first())) {
      this.#dropped([this.waiting.shift() as Item]);
    }
  }

  /**
   * Returns the batches for the next frame. Empty if there are no messages, or no credit is left.
   */
  next(credit: Credit): Batch[] {
    this.dropGivenUp();
    return this.again.length > 0 ? this.#old(credit) : this.#new(credit);
  }

  #old(credit: Credit): Batch[] {
    let size = 0;
    let count = 0;
    for (const batch of this.again) {
      const cost = bytes(batch);
      const isFull = count === FRAME_BATCHES_MAX || (count > 0 && size + cost > FRAME_BYTES_MAX);
      if (isFull || batch.items.every(isGivenUp) || !credit.pay(batch.items.length, cost)) {
        break;
      }
      size += cost;
      count += 1;
    }
    return this.again.splice(0, count);
  }

  #new(credit: Credit): Batch[] {
    const batches: Batch[] = [];
    // A batch has a single key, because the key determines the partition.
    const open = new Map<string, Batch>();
    const sentAt = performance.now();
    let size = 0;
    for (let count = 0; count < FRAME_MESSAGES_MAX; count += 1) {
      const item = this.waiting.first();
      const shared = item === undefined || item.isAlone ? undefined : open.get(item.key);
      if (
        item === undefined ||
        isGivenUp(item) ||
        (count > 0 && size + item.record.length > FRAME_BYTES_MAX) ||
        (shared === undefined && batches.length === FRAME_BATCHES_MAX) ||
        !credit.pay(1, item.record.length)
      ) {
        break;
      }
      this.waiting.shift();
      size += item.record.length;
      if (shared !== undefined) {
        shared.items.push(item);
        continue;
      }
      const batch = { items: [item], number: this.#number, sentAt, isAttempted: false };
      this.#undecided.add(batch.number);
      this.#number += 1;
      batches.push(batch);
      if (item.isAlone) {
        // Later messages with this key must not join an earlier batch.
        open.delete(item.key);
      } else {
        open.set(item.key, batch);
      }
    }
    return batches;
  }
}

/** Converts a batch for the protocol. A message with a dedup id needs no number. */
export function toWire(
  batch: Batch,
  producer: { id: Buffer; floor: number },
): Draft<protocol.RecordBatch> {
  const [first] = batch.items;
  const records =
    batch.items.length === 1 ? first.record : Buffer.concat(batch.items.map((item) => item.record));
  const wire = { count: batch.items.length, crc32c: crc32c(records), records };
  if (first.isNamed) {
    return wire;
  }
  const ageMs = batch.isAttempted ? Math.floor(performance.now() - batch.sentAt) : 0;
  return { ...wire, producer: { ...producer, sequence: batch.number }, ageMs };
}

function isGivenUp(item: Item | undefined): boolean {
  return item?.isWanted?.() === false;
}

function bytes(batch: Batch): number {
  return batch.items.reduce((sum, item) => sum + item.record.length, 0);
}
