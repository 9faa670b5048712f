/** A message that is leased to this client until it is settled. */

import { span, text } from "./arguments";
import { REFUSAL_PAUSE_MS, Reject, Retry } from "./errors";
import * as protocol from "./generated/protocol";
import { describe } from "./handler";
import type { Lease } from "./lease";
import {
  type Death,
  type Fields,
  Message,
  NO_MESSAGE,
  type Payload,
  deathFromWire,
  toWire,
} from "./message";
import { date } from "./time";
import type { Draft } from "./wire";

const { ACCEPT, RELEASE, RETRY, REJECT } = protocol.SettlementOutcome;
const NOTE_BYTES_MAX = 1_024;

/** Publishes an answer to an address, where the caller waits for this many milliseconds. */
export type Reply = (
  address: string,
  answer: Draft<protocol.Message>,
  leftMs: number,
) => Promise<boolean>;

const ACCEPTED = { outcome: ACCEPT, delay: undefined, note: "" };

/**
 * A message that is leased to this client until one of the methods below settles it. Their result
 * can be awaited, to know that the broker has confirmed the settlement, or ignored.
 */
export class Delivery extends Message {
  /** Offset of the message in its queue. */
  readonly offset: bigint;
  /** Number of failed deliveries so far; 0 at the first delivery. */
  readonly attempts: number;
  /**
   * Whether the queue stops retrying the message if this delivery fails. Always `false` with
   * brokers before version 0.3.0.
   */
  readonly lastAttempt: boolean;
  /** Time at which the queue received the message. */
  readonly enqueuedAt: Date;
  /** Why the message is a dead letter; missing for other messages. */
  readonly death: Death | undefined;
  readonly #lease: Lease;
  readonly #reply: Reply;

  /** @internal */
  constructor(wire: protocol.Delivery, lease: Lease, reply: Reply) {
    const message = wire.message ?? NO_MESSAGE;
    super(message);
    this.offset = wire.offset;
    this.attempts = wire.attempts;
    this.lastAttempt = wire.lastAttempt;
    this.enqueuedAt = date(wire.enqueuedAt);
    this.death = deathFromWire(message.death);
    this.#lease = lease;
    this.#reply = reply;
  }

  /** @internal */
  static lease(delivery: Delivery): Lease {
    return delivery.#lease;
  }

  /** Whether the program has settled the message with one of the methods below. */
  get isSettled(): boolean {
    return this.#lease.verdict !== undefined;
  }

  /**
   * Aborted when work on the message should stop: because its lease has ended, so that another
   * consumer may have it, or because the worker or its handler has no time left.
   */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  /**
   * Publishes the answer to this message, if it is a request. Settle the message afterwards. Resolves
   * to `false` if nobody waits for the answer any more.
   */
  reply(payload: Payload, fields: Omit<Fields, "correlationId"> = {}): Promise<boolean> {
    const { replyTo, correlationId } = this;
    if (replyTo === "") {
      throw new TypeError("the message asks for no answer: it has no `replyTo`");
    }
    const leftMs = this.#lease.deadline - performance.now();
    return this.#reply(replyTo, toWire(payload, { ...fields, correlationId }), leftMs);
  }

  /** Deletes the message from the queue, because it was handled. */
  accept(): PromiseLike<void> {
    return this.#lease.settle(ACCEPTED);
  }

  /**
   * Returns the message to the queue. This does not count as a failure. It is delivered again after
   * `delay` milliseconds.
   */
  release(delay?: number): PromiseLike<void> {
    return this.#lease.settle({ outcome: RELEASE, delay: span("delay", delay), note: "" });
  }

  /**
   * Reports that handling the message failed. It is delivered again after `delay` milliseconds, or
   * after the queue's backoff.
   */
  retry(delay?: number, reason = ""): PromiseLike<void> {
    return this.#lease.settle({ outcome: RETRY, delay: span("delay", delay), note: short(reason) });
  }

  /** Turns the message into a dead letter, because handling it can never succeed. */
  reject(reason = ""): PromiseLike<void> {
    return this.#lease.settle({ outcome: REJECT, delay: undefined, note: short(reason) });
  }

  /** @internal Settles the message after an error of its handler. False for unexpected errors. */
  failed(error: unknown): boolean {
    if (this.#lease.isStopped) {
      // The handler was told to stop, so this is no failure of the message.
      this.release();
    } else if (error instanceof Reject) {
      this.reject(describe(error.message));
    } else if (error instanceof Retry) {
      this.retry(error.delay, describe(error.message));
    } else if (this.#lease.mayCommitLater) {
      this.release(REFUSAL_PAUSE_MS);
      return false;
    } else {
      this.retry(undefined, describe(error));
      return false;
    }
    return true;
  }
}

function short(note: string): string {
  if (Buffer.byteLength(text("reason", note)) <= NOTE_BYTES_MAX) {
    return note;
  }
  // Remove the rest of a character that was cut in two.
  return Buffer.from(note)
    .toString("utf8", 0, NOTE_BYTES_MAX)
    .replace(/\uFFFD+$/, "");
}
