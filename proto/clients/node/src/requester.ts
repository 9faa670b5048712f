/**
 * Requests and their answers. All requests of a client share one address for answers, which the
 * first request opens.
 */

import { randomUUID } from "node:crypto";

import { Backoff } from "./backoff";
import type { Connection } from "./connection";
import { withDeadline } from "./deadline";
import {
  CONNECTION_LOST,
  MillraceError,
  NO_ANSWER,
  draining,
  fromWire,
  isTransient,
} from "./errors";
import * as protocol from "./generated/protocol";
import { MESSAGES_LEVEL } from "./level";
import { type Fields, Message, NO_MESSAGE, type Payload, type Receipt } from "./message";
import type { Method } from "./route";
import type { Watchdog } from "./silence";
import type { Stream } from "./stream";
import { milliseconds } from "./time";
import type { Draft } from "./wire";

/** Time for which an answer is published again while brokers restart. */
const REPLY_MS = { min: 1_000, max: 5_000 };
/** Time in which a server ends a stream that another one has replaced. */
const REPLACED_MS = 10_000;

/** Publishes a request, unless it is not wanted any more when it could be sent. */
export type Publish = (
  payload: Payload,
  fields: Fields,
  isWanted: () => boolean,
) => Promise<Receipt>;

const OPEN: Method<protocol.OpenAnswersRequest, protocol.AnswersReply> = {
  path: "/millrace.v1.Answers/Open",
  write: protocol.writeOpenAnswersRequest,
  read: protocol.readAnswersReply,
};

const PUBLISH: Method<protocol.PublishRequest, protocol.PublishResponse> = {
  path: "/millrace.v1.Publisher/Publish",
  write: protocol.writePublishRequest,
  read: protocol.readPublishResponse,
};

interface Waiting {
  readonly resolve: (answer: Message) => void;
  readonly reject: (error: unknown) => void;
}

/** An address for answers, with the requests that name it. */
class Address {
  readonly name: string;
  readonly session: string;
  readonly #ttlMs: number;
  readonly waiting = new Map<string, Waiting>();
  /** Time at which the connection was lost; missing while it is open. */
  lostAt: number | undefined;
  /** Called when no request waits any more. */
  idle: (() => void) | undefined;
  /** The watchdog of the stream that receives the answers. */
  watchdog: Watchdog | undefined;

  constructor(opened: protocol.AnswersOpened) {
    this.name = opened.address;
    this.session = opened.session;
    this.#ttlMs = opened.sessionTtl === undefined ? 0 : milliseconds(opened.sessionTtl);
  }

  /** Whether the address cannot be resumed after this error. */
  isGone(error: MillraceError): boolean {
    const wasOpen = this.lostAt === undefined;
    this.lostAt ??= performance.now();
    // A delayed attempt to resume can end a stream that was accepted later. The address exists then,
    // and the next attempt tells.
    const isRefused = error.reason === "SESSION_EXPIRED" && !wasOpen;
    return isRefused || performance.now() - this.lostAt >= this.#ttlMs;
  }

  /** Gives an answer to its request. One that nobody waits for is ignored. */
  heard(answer: protocol.Message): void {
    this.waiting.get(answer.correlationId)?.resolve(new Message(answer));
  }

  /** Fails all requests, because no answer can arrive any more. */
  lose(): void {
    const text =
      "the broker that kept the address for answers has stopped or cannot be reached; the request " +
      "may have been handled";
    for (const { reject } of this.waiting.values()) {
      reject(new MillraceError(NO_ANSWER, text, { applied: "unknown" }));
    }
  }

  forget(id: string): void {
    this.waiting.delete(id);
    if (this.waiting.size === 0) {
      this.idle?.();
    }
  }
}

export class Requester {
  readonly #connection: Connection;
  readonly #backoff = new Backoff();
  #stream: Stream<protocol.OpenAnswersRequest, protocol.AnswersReply> | undefined;
  /** An address that is open or can be resumed. */
  #address: Address | undefined;
  /** Requests that wait until an address is open. */
  #opening: { resolve: (address: Address) => void; reject: (error: unknown) => void }[] = [];
  #timer: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  async ask(
    publish: Publish,
    payload: Payload,
    fields: Fields,
    { timeout, signal }: { timeout: number; signal: AbortSignal | undefined },
  ): Promise<Message> {
    signal?.throwIfAborted();
    const { promise: over, reject } = Promise.withResolvers<never>();
    const giveUp = (): void => {
      reject(signal?.reason);
    };
    signal?.addEventListener("abort", giveUp);
    const timer = setTimeout(() => {
      const text = `no answer came within ${timeout} ms`;
      reject(new MillraceError(NO_ANSWER, text, { applied: "unknown" }));
    }, timeout);
    const [id, deadline] = [randomUUID(), performance.now() + timeout];
    let address: Address | undefined;
    try {
      address = await Promise.race([this.#open(), over]);
      const answer = this.#answer(address, id);
      const all = {
        ...withDeadline(fields, deadline - performance.now()),
        correlationId: id,
        replyTo: address.name,
      };
      const { waiting } = address;
      publish(payload, all, () => waiting.has(id)).catch((error: unknown) =>
        waiting.get(id)?.reject(error),
      );
      return await Promise.race([answer, over]);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", giveUp);
      address?.forget(id);
    }
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#stream?.cancel();
    this.#address?.watchdog?.stop();
    this.#address?.lose();
  }

  #answer(address: Address, id: string): Promise<Message> {
    return new Promise((resolve, reject) => {
      address.waiting.set(id, { resolve, reject });
      address.watchdog?.expect();
    });
  }

  /** Resolves to an address that is open. */
  #open(): Promise<Address> {
    if (this.#address !== undefined && this.#address.lostAt === undefined) {
      return Promise.resolve(this.#address);
    }
    return new Promise((resolve, reject) => {
      this.#opening.push({ resolve, reject });
      if (this.#stream === undefined && this.#timer === undefined) {
        this.#connect();
      }
    });
  }

  #connect(): void {
    this.#timer = undefined;
    if (this.#isStopped) {
      return;
    }
    let isLeft = false;
    let isReplaced = false;
    let address: Address | undefined;
    let watchdog: Watchdog | undefined;
    const leave = (): void => {
      if (address !== undefined && !isLeft) {
        isLeft = true;
        watchdog?.stop();
        this.#leave(address, stream);
      }
    };
    const stream = this.#connection.open(OPEN, {
      heard: ({ opened, answer, drain }) => {
        watchdog?.heard();
        if (opened !== undefined) {
          address = this.#opened(opened);
          const { waiting } = address;
          // A silent broker is left like one that stops.
          watchdog = this.#connection.watchdog(stream, () => waiting.size > 0, leave);
          address.watchdog = watchdog;
        } else if (answer !== undefined) {
          address?.heard(answer.message ?? NO_MESSAGE);
        } else if (drain !== undefined) {
          leave();
        }
      },
      outdated: () => {
        if (!isLeft && address !== undefined) {
          // What the server has sent before the next stream takes over still arrives.
          isReplaced = true;
          watchdog?.stop();
          setTimeout(() => {
            stream.cancel();
          }, REPLACED_MS).unref();
          this.#connect();
        }
      },
      ended: (error) => {
        watchdog?.stop();
        if (isLeft) {
          address?.lose();
        } else if (!isReplaced) {
          const text = "the server ended the stream";
          this.#lost(error ?? new MillraceError(CONNECTION_LOST, text, { applied: "unknown" }));
        }
      },
    });
    this.#stream = stream;
    stream.send({ session: this.#address?.session });
    stream.finish();
  }

  #opened(opened: protocol.AnswersOpened): Address {
    // Brokers open addresses from the feature level on at which they know all fields.
    this.#connection.noteLevel(MESSAGES_LEVEL);
    this.#backoff.reset();
    this.#address ??= new Address(opened);
    this.#address.lostAt = undefined;
    for (const { resolve } of this.#opening.splice(0)) {
      resolve(this.#address);
    }
    return this.#address;
  }

  /** Looks for another address, because the broker of this one stops or is silent. */
  #leave(
    address: Address,
    stream: Stream<protocol.OpenAnswersRequest, protocol.AnswersReply>,
  ): void {
    this.#address = undefined;
    this.#stream = undefined;
    this.#connection.failed(stream, draining());
    address.idle = (): void => {
      stream.cancel();
    };
    if (address.waiting.size === 0) {
      address.idle();
    }
    this.#connect();
  }

  #lost(error: MillraceError): void {
    this.#stream = undefined;
    if (this.#address?.isGone(error) === true) {
      this.#address.lose();
      this.#address = undefined;
      this.#connect();
      return;
    }
    if (this.#address?.waiting.size === 0 && isTransient(error)) {
      // A new address can be at any broker, but resuming needs that of the old one.
      this.#address = undefined;
    }
    if (this.#address === undefined && !isTransient(error)) {
      // The next request tries again.
      for (const { reject } of this.#opening.splice(0)) {
        reject(error);
      }
      return;
    }
    this.#timer = setTimeout(() => {
      this.#connect();
    }, this.#backoff.delay(error.retryAfter));
  }
}

/** Publishes an answer, for which the caller waits `leftMs`. False if it does not any more. */
export async function reply(
  connection: Connection,
  address: string,
  answer: Draft<protocol.Message>,
  leftMs: number,
): Promise<boolean> {
  // A reply to a frozen broker would hold up the handler for longer than the caller waits.
  const timeout = Math.min(Math.max(leftMs, REPLY_MS.min), REPLY_MS.max);
  try {
    const request = { address, messages: [answer] };
    const { results } = await connection.call(PUBLISH, request, timeout);
    const refused = results[0]?.refused;
    if (refused !== undefined) {
      throw fromWire(refused);
    }
    return true;
  } catch (error) {
    if (!(error instanceof MillraceError)) {
      throw error;
    }
    const isOutOfTime = isTransient(error) || error.reason === "DEADLINE_EXCEEDED";
    if ((isOutOfTime && leftMs <= REPLY_MS.max) || /^NO_SUCH_(QUEUE|TOPIC)$/.test(error.reason)) {
      return false;
    }
    throw error;
  }
}
