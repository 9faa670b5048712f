/**
 * A consumer's session, which survives lost connections. It extends the leases of all its messages.
 * Messages that the program leaves in the buffer return to the queue.
 */

import { Backoff } from "./backoff";
import type { Connection } from "./connection";
import { Baselines } from "./deadline";
import { Delivery, type Reply } from "./delivery";
import { MillraceError, STALE, closed, draining, isTransient, withApplied } from "./errors";
import * as protocol from "./generated/protocol";
import { COMMITTED, Lease } from "./lease";
import { LEVEL_MS, SESSIONS_LEVEL, awaitLevel, hasLevel } from "./level";
import { Mailbox } from "./mailbox";
import { Prefetch } from "./prefetch";
import { reply } from "./requester";
import type { Method } from "./route";
import { Settlements } from "./settlements";
import type { Listener, Stream } from "./stream";
import { milliseconds } from "./time";
import type { Draft } from "./wire";

const CONSUME: Method<protocol.ConsumeFrame, protocol.ConsumeReply> = {
  path: "/millrace.v1.Consumer/Consume",
  write: protocol.writeConsumeFrame,
  read: protocol.readConsumeReply,
};

const WINDOW_BYTES = 16 << 20;
const SLOW_MS = 300_000;
const CLOSE_MS = 5_000;
/** Assumed length of leases until the first message arrives. */
const LEASE_MS = 30_000;
/** The buffer returns to the queue if one of its messages has waited for this long. */
const BUFFERED_MS_MAX = 500;

export interface SessionOptions {
  readonly name: string;
  readonly limit: number | undefined;
  readonly prefetch: number | undefined;
  readonly selector: string;
  /** Number of messages that a worker handles at once; missing for a loop. */
  readonly handlers: number | undefined;
}

export class Session {
  readonly address: string;
  readonly mailbox: Mailbox<Delivery> = new Mailbox<Delivery>(
    () => {
      if (this.mailbox.isWanted) {
        this.#prefetch.waits();
      }
      this.#changed();
    },
    (delivery) => this.#begin(delivery),
  );
  /** The longest delay in milliseconds with which leases were extended. */
  lateMs = 0;
  /** Resolves when the session has ended. */
  readonly ended: Promise<void>;
  readonly #connection: Connection;
  readonly #name: string;
  readonly #selector: string;
  readonly #held = new Map<string, Lease>();
  /** Messages taken since the last frame. Only these count as failed if the program dies. */
  #begun: Lease[] = [];
  readonly #settlements = new Settlements();
  readonly #reply: Reply = (...answer) => reply(this.#connection, ...answer);
  readonly #baselines = new Baselines();
  readonly #prefetch: Prefetch;
  readonly #backoff = new Backoff();
  #tellEnded: (() => void) | undefined;
  #stream: Stream<protocol.ConsumeFrame, protocol.ConsumeReply> | undefined;
  #id = "";
  /** With a limit: number of messages that may still be requested. */
  #left: number;
  #expected = 0;
  /** Bytes received since credit was last granted. */
  #owedBytes = 0;
  #isPongDue = false;
  #isDraining = false;
  #isScheduled = false;
  /** Buffered messages were released. More are requested when the program waits for one. */
  #isPaused = false;
  /** Whether the broker has yet to confirm that it sends no more messages. */
  #isRecalling = false;
  /** While the release of these is unconfirmed, the broker could send later messages first. */
  #returned: Lease[] = [];
  #hasAskedLevel = false;
  #isStopping = false;
  #hasEnded = false;
  #leaseMs = LEASE_MS;
  #extendAt = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(connection: Connection, address: string, options: SessionOptions) {
    this.#connection = connection;
    this.address = address;
    this.#name = options.name;
    this.#left = options.limit ?? Infinity;
    this.#prefetch = new Prefetch(options.prefetch, options.handlers);
    this.#selector = options.selector;
    this.ended = new Promise((resolve) => {
      this.#tellEnded = resolve;
    });
    if (this.#selector === "") {
      this.#open();
    } else {
      // An older broker would ignore the selector.
      awaitLevel(connection, SESSIONS_LEVEL, "a selector", () => !this.#hasEnded).then(
        this.#reopen.bind(this),
        this.#finish.bind(this),
      );
    }
  }

  /** Notes that a batch begins with this many messages missing. */
  occupy(messages: number): void {
    this.#prefetch.took(messages);
  }

  /** Notes that a worker can begin this many more messages. */
  vacate(messages: number): void {
    this.#prefetch.vacated(messages);
    this.#changed();
  }

  /**
   * Number of messages that the program has taken and not settled, and the age of the oldest in
   * milliseconds.
   */
  get inHand(): { messages: number; oldestMs: number } {
    const now = performance.now();
    const leases = [...this.#held.values()].filter((lease) => lease.verdict === undefined);
    const oldestMs = leases.reduce((most, { since }) => Math.max(most, now - since), 0);
    return { messages: leases.length - this.mailbox.length, oldestMs };
  }

  /**
   * Releases buffered messages, and ends the session when all others are settled. Does not wait for
   * messages that the program still has.
   */
  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#giveBack(this.mailbox.remove(() => true));
    this.#changed();
    if (this.inHand.messages === 0) {
      await this.#end();
    }
  }

  /** Sends settlements, releases all other messages, and ends the session. */
  async close(): Promise<void> {
    this.#isStopping = true;
    this.mailbox.remove(() => true);
    for (const lease of this.#held.values()) {
      lease.release();
    }
    this.#changed();
    await this.#end();
  }

  /** Waits for the end of the session. Gives up if the broker does not answer. */
  async #end(): Promise<void> {
    const timer = setTimeout(() => {
      this.#finish(closed());
    }, CLOSE_MS);
    await this.ended;
    clearTimeout(timer);
  }

  get #isFinished(): boolean {
    return this.#isStopping && this.#held.size === 0 && this.#settlements.isEmpty;
  }

  /** Sends all changes of this turn of the event loop together, at the end of the turn. */
  #changed(): void {
    if (!this.#isScheduled && !this.#hasEnded) {
      this.#isScheduled = true;
      setImmediate(() => {
        this.#isScheduled = false;
        this.#work();
      });
    }
  }

  /** Returns false for a message that has expired in the buffer, and releases it. */
  #begin(delivery: Delivery): boolean {
    const lease = Delivery.lease(delivery);
    if (lease.expiresAt !== undefined && performance.now() >= lease.expiresAt) {
      if (lease.timeLeftMs !== undefined) {
        const text = "millrace: a request is dropped, because its caller has given up";
        this.#connection.log.warn(text, { queue: this.address, offset: delivery.offset });
      }
      // With the delay, the queue expires the message before it would deliver it again.
      delivery.release(lease.timeLeftMs);
      this.#left += 1;
      return false;
    }
    lease.isBegun = true;
    this.#begun.push(lease);
    this.#prefetch.took();
    return true;
  }

  #reopen(): void {
    try {
      if (!this.#hasEnded) {
        this.#open();
      }
    } catch (failure) {
      this.#finish(failure as MillraceError);
    }
  }

  #open(): void {
    this.#isRecalling = false;
    this.#expected = 0;
    this.#owedBytes = 0;
    this.#isPongDue = false;
    this.#isDraining = false;
    this.#extendAt = 0;
    const listener: Listener<protocol.ConsumeReply> = {
      heard: (reply, bytes) => {
        this.#heard(reply, bytes);
        this.#changed();
      },
      writable: () => {
        this.#changed();
      },
      outdated: () => {
        this.#renew();
      },
      ended: (error) => {
        this.#lost(error);
      },
    };
    this.#stream = this.#connection.open(CONSUME, listener, { address: this.address });
    const held = [...this.#held.values()];
    const waiting = held.reduce((sum, lease) => sum + lease.size, 0);
    this.#begun = held.filter((lease) => lease.isBegun);
    this.#stream.send({
      open: {
        address: this.address,
        consumer: this.#name,
        session: this.#id,
        selector: this.#selector,
        held: [...this.#held.keys()],
        credit: { messages: this.#ask(), bytes: Math.max(WINDOW_BYTES - waiting, 1 << 20) },
      },
      begun: this.#tellBegun(),
    });
  }

  /** Sends all frames that are due, and sets the timer for the next extension of leases. */
  #work(): void {
    const stream = this.#stream;
    if (stream === undefined || this.#hasEnded) {
      return;
    }
    clearTimeout(this.#timer);
    this.#keepLeases();
    for (let frame = this.#frame(); frame !== undefined; frame = this.#frame()) {
      stream.send({ ...frame, begun: this.#tellBegun() });
    }
    if (this.#isFinished) {
      // If this frame is lost, the broker ends the session after its time to live.
      stream.send({ close: {} });
      stream.finish();
      this.#timer = setTimeout(() => {
        this.#finish(closed());
      }, CLOSE_MS);
      return;
    }
    if (this.#isDraining && this.#held.size === 0) {
      // Without messages, the server does not have to wait for this client.
      stream.finish();
    }
    this.#timer = setTimeout(
      () => {
        this.#work();
      },
      Math.min(this.#extendAt, this.#recallAt) - performance.now(),
    );
  }

  /** Returns the next frame to send, if there is one. */
  #frame(): Draft<protocol.ConsumeFrame> | undefined {
    if (this.#settlements.isDue) {
      return { settle: this.#settlements.next() };
    }
    if (this.#isPongDue) {
      this.#isPongDue = false;
      return { pong: {} };
    }
    if (performance.now() >= this.#recallAt && this.#beginRecall()) {
      return { drain: {} };
    }
    const messages = this.#isStopping || this.#isDraining ? 0 : this.#ask();
    if (messages === 0 && this.#owedBytes <= WINDOW_BYTES / 2) {
      return undefined;
    }
    const bytes = this.#owedBytes;
    this.#owedBytes = 0;
    return { credit: { messages, bytes } };
  }

  /** Returns the tags of messages that were taken since the last call and are not settled. */
  #tellBegun(): string[] {
    const begun = this.#begun.filter((lease) => lease.verdict === undefined);
    this.#begun = [];
    return begun.map((lease) => lease.tag);
  }

  /** Returns the number of messages to request now, and counts them as expected. */
  #ask(): number {
    this.#returned = this.#returned.filter((lease) => this.#held.get(lease.tag) === lease);
    const isReturning = this.#isRecalling || this.#returned.length > 0;
    if (isReturning || (this.#isPaused && !this.mailbox.isWanted)) {
      return 0;
    }
    this.#isPaused = false;
    const missing = this.#prefetch.missing(this.mailbox.length + this.#expected);
    this.mailbox.low = Math.floor(this.#prefetch.ahead / 2);
    const messages = Math.min(missing, this.#left);
    this.#left -= messages;
    this.#expected += messages;
    return messages;
  }

  /** When the buffer returns to the queue; infinite if it stays. */
  get #recallAt(): number {
    const isUnable = this.#hasAskedLevel && this.#connection.level < SESSIONS_LEVEL;
    const stays = this.#prefetch.isFixed || this.#isRecalling || this.#isDraining || isUnable;
    return stays ? Infinity : this.mailbox.oldestAt + BUFFERED_MS_MAX;
  }

  /**
   * Returns whether the session can void its credit now. With credit left, released messages would
   * come straight back.
   */
  #beginRecall(): boolean {
    this.#isRecalling = this.#connection.level >= SESSIONS_LEVEL;
    if (!this.#isRecalling) {
      this.#hasAskedLevel = true;
      const changed = (): void => {
        this.#changed();
      };
      // Without the level, messages return after half of their lease.
      hasLevel(this.#connection, SESSIONS_LEVEL, LEVEL_MS).then(changed, changed);
    }
    return this.#isRecalling;
  }

  /** Releases the buffer, now that the broker sends no more messages. */
  #endRecall(): void {
    const buffered = this.mailbox.remove(() => true);
    this.#giveBack(buffered);
    this.#returned = buffered.map((delivery) => Delivery.lease(delivery));
    this.#left += this.#expected + buffered.length;
    this.#expected = 0;
    this.#isRecalling = false;
    this.#isPaused = true;
    this.#prefetch.forget();
  }

  /**
   * Extends leases after a third of their time, and releases messages that were buffered for too
   * long.
   */
  #keepLeases(): void {
    const now = performance.now();
    if (now < this.#extendAt) {
      return;
    }
    if (this.#extendAt > 0) {
      this.#late(now - this.#extendAt);
    }
    this.#extendAt = now + this.#leaseMs / 3;
    if (!this.mailbox.isWanted) {
      const old = now - this.#leaseMs / 2;
      const stale = this.mailbox.remove((_, since) => since < old);
      this.#giveBack(stale);
      this.#left += stale.length;
      this.#isPaused ||= stale.length > 0;
    }
    for (const lease of this.#held.values()) {
      if (lease.verdict === undefined) {
        this.#settlements.extend(lease);
        this.#reportSlow(lease, now - lease.since);
      }
    }
  }

  #reportSlow(lease: Lease, ageMs: number): void {
    if (ageMs > (lease.reports + 1) * SLOW_MS) {
      lease.reports += 1;
      const facts = { queue: this.address, minutes: Math.round(ageMs / 60_000) };
      this.#connection.log.warn("millrace: a message has been worked on for minutes", facts);
    }
  }

  /** Logs a warning if a blocked event loop has delayed the extension of leases. */
  #late(ms: number): void {
    this.lateMs = Math.max(this.lateMs, ms);
    if (ms > this.#leaseMs / 3 && this.#held.size > 0) {
      this.#connection.log.warn(
        "millrace: the event loop was blocked and leases may have run out; move long computations to a worker thread",
        { queue: this.address, blockedMs: Math.round(ms), leaseMs: this.#leaseMs },
      );
    }
  }

  #giveBack(deliveries: readonly Delivery[]): void {
    for (const delivery of deliveries) {
      Delivery.lease(delivery).release();
    }
  }

  #settle(lease: Lease): void {
    if (lease.verdict === COMMITTED) {
      this.#held.delete(lease.tag);
      this.#changed();
      return;
    }
    if (this.#held.get(lease.tag) === lease && lease.verdict !== undefined) {
      this.#settlements.settle(lease, lease.verdict);
      this.#changed();
      return;
    }
    const text = "the lease is over, and another consumer may have the message";
    lease.decided(new MillraceError(STALE, text));
  }

  #heard(reply: protocol.ConsumeReply, bytes: number): void {
    const { opened, deliveries, results, ping, lost, drain, caughtUp } = reply;
    // Closing the session releases the messages that cross the last frame.
    if (deliveries !== undefined && !this.#isFinished) {
      this.#delivered(deliveries.deliveries, bytes);
    } else if (results !== undefined) {
      this.#settled(results);
    } else if (ping !== undefined) {
      this.#isPongDue = true;
    } else if (opened !== undefined) {
      this.#backoff.reset();
      if (this.#id !== "" && this.#id !== opened.session) {
        this.#forget(new MillraceError("SESSION_EXPIRED", "the session ended meanwhile"));
      }
      this.#id = opened.session;
    } else if (lost !== undefined) {
      this.#lose(lost.tags);
    } else if (drain !== undefined) {
      this.#isDraining = true;
    } else if (caughtUp !== undefined) {
      this.#endRecall();
    }
  }

  #delivered(deliveries: readonly protocol.Delivery[], bytes: number): void {
    const fresh: Delivery[] = [];
    this.#owedBytes += bytes;
    for (const wire of deliveries) {
      this.#expected = Math.max(this.#expected - 1, 0);
      if (this.#held.has(wire.tag)) {
        this.#left += 1;
        continue;
      }
      const lease = new Lease(this.address, wire.tag, bytes / deliveries.length, (settled) => {
        this.#settle(settled);
      });
      const delivery = new Delivery(wire, lease, this.#reply);
      if (wire.timeLeft !== undefined) {
        const leftMs = milliseconds(wire.timeLeft);
        lease.expireIn(leftMs, this.#baselines.msLeft(delivery, leftMs));
      }
      this.#held.set(wire.tag, lease);
      fresh.push(delivery);
    }
    const [{ lease } = { lease: undefined }] = deliveries;
    const leaseMs = lease === undefined ? 0 : lease.seconds * 1_000 + lease.nanos / 1e6;
    if (leaseMs > 0 && leaseMs !== this.#leaseMs) {
      this.#leaseMs = leaseMs;
      this.#extendAt = Math.min(this.#extendAt, performance.now() + leaseMs / 3);
    }
    if (this.#isStopping) {
      this.#giveBack(fresh);
    } else {
      this.mailbox.put(fresh);
    }
  }

  #settled(results: protocol.SettleResults): void {
    for (const { lease, isExtension, error } of this.#settlements.answers(results)) {
      if (!isExtension) {
        this.#held.delete(lease.tag);
        this.#decided(lease, error);
      } else if (error !== undefined && lease.verdict === undefined) {
        this.#lose([lease.tag]);
      }
    }
  }

  #decided(lease: Lease, error: MillraceError | undefined): void {
    // Stale leases are not logged: either this was done before, or the settlement was repeated.
    if (!lease.decided(error) && error !== undefined && error.reason !== STALE) {
      const facts = { queue: this.address, reason: error.reason, cause: error.message };
      this.#connection.log.warn("millrace: a message could not be settled", facts);
    }
  }

  /** Removes messages whose leases have ended before they were settled. */
  #lose(tags: readonly string[]): void {
    const error = new MillraceError(
      STALE,
      "the lease ended: another consumer may have the message",
    );
    let inHand = 0;
    for (const tag of tags) {
      const lease = this.#held.get(tag);
      inHand += lease?.isCommitting === false && lease.verdict === undefined ? 1 : 0;
      lease?.lose(error);
      this.#held.delete(tag);
    }
    const withdrawn = this.mailbox.remove((delivery) => {
      return !this.#held.has(Delivery.lease(delivery).tag);
    });
    this.#left += withdrawn.length;
    if (inHand > withdrawn.length && !this.#isStopping) {
      const facts = { queue: this.address, messages: inHand - withdrawn.length };
      this.#connection.log.warn("millrace: leases ended while their messages were in hand", facts);
    }
  }

  /** Goes on with another stream, on another server or with a newer token. */
  #renew(): void {
    if (!this.#isFinished) {
      this.#stream?.cancel();
      this.#prepare();
      this.#open();
    }
  }

  /** Continues on the next stream after one has ended, unless the error is permanent. */
  #lost(error: MillraceError | undefined): void {
    const stream = this.#stream;
    this.#prepare();
    if (error?.reason === "SESSION_EXPIRED" && this.#id !== "") {
      // A delayed request of an earlier stream can end one that was accepted. The session exists
      // then, and the next attempt tells.
      if (stream?.hasAnswered !== true) {
        this.#forget(error);
      }
    } else if (error !== undefined && !isTransient(error)) {
      this.#finish(error);
      return;
    } else if (error === undefined && this.#isDraining && stream !== undefined) {
      this.#connection.failed(stream, draining());
    }
    if (this.#isFinished) {
      this.#finish(closed());
      return;
    }
    void this.#connection.pause(stream, this.#backoff.delay(error?.retryAfter)).then(() => {
      this.#reopen();
    });
  }

  /** Prepares what the last stream has left undone for the next one. */
  #prepare(): void {
    clearTimeout(this.#timer);
    this.#stream = undefined;
    this.#left += this.#expected;
    this.#expected = 0;
    this.#settlements.resend();
  }

  /** Forgets the session, because the broker has ended it with all its leases. */
  #forget(error: MillraceError): void {
    this.#id = "";
    for (const lease of this.#settlements.clear()) {
      this.#decided(lease, withApplied(error, "unknown"));
    }
    this.#lose([...this.#held.keys()]);
  }

  #finish(error: MillraceError): void {
    if (this.#hasEnded) {
      return;
    }
    this.#hasEnded = true;
    clearTimeout(this.#timer);
    this.#stream?.cancel();
    this.#stream = undefined;
    this.#forget(error);
    this.mailbox.end(error);
    this.#tellEnded?.();
  }
}
