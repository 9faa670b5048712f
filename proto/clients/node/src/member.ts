/**
 * Reads a topic as a member of a consumer group. A message is committed only after its handler has
 * succeeded, and a partition is released only while no handler of it runs.
 */

import { Backoff } from "./backoff";
import type { Connection } from "./connection";
import { HANDLER_FAILED, MillraceError, REFUSAL_PAUSE_MS, isTransient } from "./errors";
import type * as protocol from "./generated/protocol";
import type { GroupHandler, GroupSettings } from "./group";
import { checkResult, describe, uncommitted } from "./handler";
import { HeldPartitions, type Partition } from "./held";
import { GROUPS_LEVEL, awaitLevel } from "./level";
import { Event, type Turn } from "./message";
import { SUBSCRIBE, logGap } from "./reader";
import type { Listener, Stream } from "./stream";
import { TIMER_MS_MAX } from "./time";

/** A commit waits for more handled messages for this long, or until there are so many. */
const COMMIT = { ms: 50, messages: 64 };
/** Pause after a failure. It doubles with each further failure of the message. */
const PAUSE_MS = { min: 100, max: 10_000 };
/** Time that handlers have after their signal was aborted. */
const LAST_MS = 1_000;
/** Time limit for the last commit and for leaving the group. */
const LEAVE_MS = 5_000;

/** Whether another stream cannot help. A member that was removed joins again with the next one. */
function isFinal(error: MillraceError): boolean {
  return !isTransient(error) && !error.retryable && error.reason !== "REVISION_CONFLICT";
}

export class Member {
  readonly #connection: Connection;
  readonly #handler: GroupHandler;
  readonly #settings: GroupSettings;
  readonly #held = new HeldPartitions();
  readonly #backoff = new Backoff();
  readonly #working = new AbortController();
  #stream: Stream<protocol.SubscribeFrame, protocol.SubscribeReply> | undefined;
  #silence: NodeJS.Timeout | undefined;
  #committing: NodeJS.Timeout | undefined;
  /** Until this time, the stream shows that the member is in its group; 0 before its first reply. */
  #liveUntil = 0;
  #attempt = 0;
  #running = 0;
  /** Number of messages since the last commit. */
  #handled = 0;
  #phase: "reading" | "finishing" | "leaving" = "reading";
  /** Whether `leave` was sent on the present stream. */
  #hasLeft = false;
  /** Whether there will be no further stream. */
  #isOver = false;
  #failure: MillraceError | undefined;
  #wake: (() => void) | undefined;

  constructor(connection: Connection, handler: GroupHandler, settings: GroupSettings) {
    this.#connection = connection;
    this.#handler = handler;
    this.#settings = settings;
  }

  /** Resolves after the signal, when the member has left. */
  async run(signal: AbortSignal | undefined): Promise<void> {
    if (signal?.aborted === true) {
      return;
    }
    const stop = (): void => {
      this.#finish(undefined);
    };
    signal?.addEventListener("abort", stop);
    void this.#join();
    await this.#until(() => this.#phase !== "reading", Infinity);
    signal?.removeEventListener("abort", stop);
    await this.#until(() => this.#running === 0, this.#settings.graceMs);
    this.#working.abort(new Error("the reader ends"));
    await this.#until(() => this.#running === 0, LAST_MS);
    this.#phase = "leaving";
    this.#advance();
    await this.#until(() => this.#isOver || this.#attempt === 0, LEAVE_MS);
    this.#isOver = true;
    this.#drop();
    clearTimeout(this.#committing);
    if (this.#failure !== undefined) {
      throw this.#failure;
    }
  }

  /** Waits for a condition, at most for this time in milliseconds. */
  #until(condition: () => boolean, ms: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = ms > TIMER_MS_MAX ? undefined : setTimeout(resolve, ms);
      this.#wake = () => {
        if (condition()) {
          clearTimeout(timer);
          resolve();
        }
      };
      this.#wake();
    });
  }

  #finish(failure: MillraceError | undefined): void {
    this.#failure ??= failure;
    if (this.#phase === "reading") {
      this.#phase = "finishing";
    }
    this.#wake?.();
  }

  /** Ends the call without another stream. */
  #end(failure: MillraceError | undefined): void {
    this.#isOver = true;
    this.#finish(failure);
  }

  /** Waits for a broker, and opens the first stream if the cluster has groups. */
  async #join(): Promise<void> {
    const isReading = (): boolean => this.#phase === "reading";
    try {
      await awaitLevel(this.#connection, GROUPS_LEVEL, "a consumer group", isReading);
      if (isReading()) {
        this.#open();
      }
    } catch (error) {
      this.#end(error as MillraceError);
    }
  }

  #open(): void {
    if (this.#isOver) {
      return;
    }
    const { address, open, silenceMs } = this.#settings;
    const listener: Listener<protocol.SubscribeReply> = {
      heard: (reply) => {
        this.#heard(reply);
      },
      outdated: () => {
        if (!this.#hasLeft) {
          this.#drop();
          this.#open();
        }
      },
      ended: (error) => {
        this.#lost(error);
      },
    };
    try {
      // The leader of the first partition forwards those that other nodes lead.
      this.#stream = this.#connection.open(SUBSCRIBE, listener, { address });
    } catch (error) {
      this.#end(error as MillraceError);
      return;
    }
    this.#silence = setTimeout(() => this.#stream?.lose("the server is silent"), silenceMs);
    this.#attempt += 1;
    const held = this.#held.dropWaiting();
    this.#stream.send({ open: { ...open, attempt: this.#attempt, held } });
  }

  #drop(): void {
    clearTimeout(this.#silence);
    this.#stream?.cancel();
    this.#stream = undefined;
    this.#liveUntil = 0;
    this.#hasLeft = false;
  }

  #lost(error: MillraceError | undefined): void {
    const stream = this.#stream;
    const isLast = error === undefined ? this.#hasLeft : isFinal(error);
    this.#drop();
    if (isLast) {
      this.#end(error);
      return;
    }
    void this.#connection.pause(stream, this.#backoff.delay(error?.retryAfter)).then(() => {
      this.#open();
    });
  }

  #heard({ opened, assigned, revoke, messages, ping, gap }: protocol.SubscribeReply): void {
    if (this.#liveUntil > 0 && performance.now() > this.#liveUntil) {
      // The reply has waited for a suspended process, or for a blocked event loop.
      this.#stream?.lose("the server is silent");
      return;
    }
    this.#liveUntil = performance.now() + this.#settings.silenceMs;
    this.#silence?.refresh();
    this.#backoff.reset();
    if (opened !== undefined) {
      this.#commit();
    } else if (assigned !== undefined) {
      this.#held.assign(assigned);
    } else if (revoke !== undefined) {
      this.#held.revoke(revoke.partition);
    } else if (ping !== undefined) {
      this.#speaker?.send({ pong: {} });
    } else if (gap !== undefined) {
      logGap(this.#connection.log, this.#settings.address, gap);
    }
    for (const stored of messages?.messages ?? []) {
      this.#held.add(stored);
    }
    this.#advance();
  }

  /** The stream, if it takes frames. */
  get #speaker(): Stream<protocol.SubscribeFrame, protocol.SubscribeReply> | undefined {
    return this.#liveUntil === 0 || this.#hasLeft ? undefined : this.#stream;
  }

  /** Sends the frames that are due, and begins the handlers that are possible. */
  #advance(): void {
    const stream = this.#speaker;
    if (stream === undefined) {
      return;
    }
    for (const released of this.#held.release()) {
      stream.send({ released });
    }
    if (this.#phase === "leaving") {
      this.#commit();
      stream.send({ leave: {} });
      this.#hasLeft = true;
    }
    while (this.#mayBegin) {
      const next = this.#held.begin();
      if (next === undefined) {
        return;
      }
      void this.#work(...next);
    }
  }

  get #mayBegin(): boolean {
    const hasPlace = this.#phase === "reading" && this.#running < this.#settings.concurrency;
    // A process that was suspended may have lost its partitions.
    return hasPlace && performance.now() < this.#liveUntil;
  }

  #commit(): void {
    clearTimeout(this.#committing);
    this.#committing = undefined;
    this.#handled = 0;
    const cursors = this.#speaker === undefined ? [] : this.#held.commit();
    if (cursors.length > 0) {
      this.#speaker?.send({ commit: { cursors } });
    }
  }

  async #work(partition: Partition, stored: protocol.StreamMessage): Promise<void> {
    const { signal } = this.#working;
    this.#running += 1;
    const turn: Turn = { open: this.#settings.open, epoch: partition.epoch, isCommitted: false };
    let failure: { error: unknown } | undefined;
    try {
      const result = await Promise.try(() => this.#handler(new Event(stored, turn), { signal }));
      checkResult(result);
      if (turn.isInCommit === true && !turn.isCommitted) {
        throw uncommitted();
      }
    } catch (error) {
      if (turn.isCommitted) {
        const facts = { topic: this.#settings.address, error };
        this.#connection.log.error("millrace: a handler failed after its commit", facts);
      } else {
        failure = { error };
      }
    }
    this.#running -= 1;
    partition.isRunning = false;
    // The result of a handler that was interrupted says nothing about the message.
    if (!signal.aborted && failure === undefined) {
      this.#succeed(partition);
    } else if (!signal.aborted && turn.mayCommitLater === true) {
      const facts = { topic: this.#settings.address, error: failure?.error };
      this.#connection.log.warn("millrace: a message waits for its commit", facts);
      this.#pause(partition, REFUSAL_PAUSE_MS);
    } else if (!signal.aborted) {
      this.#repeat(partition, stored.offset, failure?.error);
    }
    this.#wake?.();
    this.#advance();
  }

  #succeed(partition: Partition): void {
    this.#held.succeed(partition);
    this.#handled += 1;
    // The broker sends more only after a commit.
    if (partition.waiting.length === 0 || this.#handled >= COMMIT.messages) {
      this.#commit();
    } else {
      this.#committing ??= setTimeout(() => {
        this.#commit();
      }, COMMIT.ms);
    }
  }

  /** Gives a failed message another turn after a pause, or ends the call. */
  #repeat(partition: Partition, offset: bigint, cause: unknown): void {
    const { address, attemptsMax } = this.#settings;
    const facts = { topic: address, partition: partition.number, offset, error: cause };
    this.#connection.log.error("millrace: handling a message failed", facts);
    const ms = Math.min(PAUSE_MS.min * 2 ** partition.failures, PAUSE_MS.max);
    partition.failures += 1;
    if (partition.failures === attemptsMax) {
      const place = `offset ${offset} of partition ${partition.number}`;
      const text = `the handler has failed ${attemptsMax} times with ${place}: ${describe(cause)}`;
      const metadata = { partition: String(partition.number), offset: String(offset) };
      this.#finish(new MillraceError(HANDLER_FAILED, text, { cause, metadata }));
      return;
    }
    this.#pause(partition, ms);
  }

  #pause(partition: Partition, ms: number): void {
    partition.pause = setTimeout(() => {
      partition.pause = undefined;
      this.#held.queue(partition);
      this.#advance();
    }, ms).unref();
  }
}
