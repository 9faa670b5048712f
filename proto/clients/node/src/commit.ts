/** Accepts deliveries, publishes messages and moves a group's cursors: all or nothing. */

import { randomBytes } from "node:crypto";

import { complete } from "./address";
import type { Connection } from "./connection";
import { Delivery } from "./delivery";
import { type MillraceError, STALE, mayCommitLater, unsent, withApplied } from "./errors";
import * as protocol from "./generated/protocol";
import type { Lease } from "./lease";
import { Event, type Fields, type Payload, type Turn, toWire } from "./message";
import type { Method } from "./route";
import { duration } from "./time";
import type { Tracing } from "./tracing";
import type { Draft } from "./wire";

const COMMIT: Method<protocol.CommitRequest, protocol.CommitResponse> = {
  path: "/millrace.v1.Committer/Commit",
  write: protocol.writeCommitRequest,
  read: protocol.readCommitResponse,
};

/** The result of a commit. */
export interface Committed {
  /** An earlier attempt had already committed. */
  readonly duplicate: boolean;
  /** False if messages are still on their way to a target that is full or has no leader. */
  readonly arrived: boolean;
}

interface CommitSettings {
  namespace: string;
  timeout: number;
  tracing: Tracing | undefined;
}

/** Gathers the parts of a commit. Nothing happens before `send`. */
export class Commit {
  readonly #connection: Connection;
  readonly #settings: CommitSettings;
  readonly #leases: Lease[] = [];
  readonly #turns: Turn[] = [];
  readonly #publishes: { address: string; message: Draft<protocol.Message> }[] = [];
  readonly #request: Draft<protocol.CommitRequest> = { publishes: this.#publishes };
  /** Start of the first `send` that may have committed. */
  #doubtSince: number | undefined;
  #sending: Promise<Committed> | undefined;

  /** @internal */
  constructor(connection: Connection, settings: CommitSettings) {
    this.#connection = connection;
    this.#settings = settings;
  }

  /** Accepts a delivery of a queue with the commit. From now on, its handler's return does not. */
  accept(delivery: Delivery): this {
    Delivery.lease(delivery).isInCommit = true;
    this.#checkUnsent();
    if (delivery.isSettled) {
      throw new Error("the message is settled already");
    }
    this.#leases.push(Delivery.lease(delivery));
    return this;
  }

  /** Publishes a message with the commit. Its payload must not change until `send` has ended. */
  publish(address: string, payload: Payload | null, fields: Fields = {}): this {
    this.#checkUnsent();
    const whole = complete(address, this.#settings.namespace);
    this.#publishes.push({ address: whole, message: toWire(payload, fields) });
    return this;
  }

  /**
   * Moves the group's cursor past a message that a handler of `readGroup` has got. From now on, the
   * handler's return does not.
   */
  advance(event: Event): this {
    const turn = Event.turn(event);
    if (turn !== undefined) {
      turn.isInCommit = true;
    }
    this.#checkUnsent();
    if (turn === undefined || this.#turns.some(({ open }) => open !== turn.open)) {
      throw new TypeError("a commit takes the messages of one call of readGroup");
    }
    const { address: topic, group, member, instance } = turn.open;
    const { epoch = 0, cursors = [] } = this.#request.cursors ?? {};
    const { partition, offset } = event;
    this.#request.cursors = {
      group,
      member,
      instance,
      epoch: Math.max(epoch, turn.epoch),
      cursors: [...cursors, { topic, partition, first: offset, next: offset + 1n }],
    };
    this.#turns.push(turn);
    return this;
  }

  /**
   * Commits, and repeats the call safely after transient errors. After an error with
   * `applied: "no"` nothing has changed. After one with `"unknown"`, `send` may be called again: the
   * commit takes effect at most once.
   */
  async send(): Promise<Committed> {
    try {
      return await (this.#sending ??= this.#run());
    } finally {
      this.#sending = undefined;
    }
  }

  #checkUnsent(): void {
    if (this.#request.id !== undefined) {
      throw new Error("the commit was sent, and cannot change any more");
    }
  }

  async #run(): Promise<Committed> {
    const spans = this.#publishes.map(({ address, message }) => {
      const span = this.#settings.tracing?.send(address);
      message.traceparent ||= span?.traceparent;
      return span;
    });
    for (const lease of this.#leases) {
      lease.isCommitting = true;
    }
    let failure: MillraceError | undefined;
    try {
      return await this.#call();
    } catch (error) {
      failure = withApplied(unsent(error), this.#doubtSince === undefined ? "no" : "unknown");
      throw failure;
    } finally {
      // In this case an earlier commit has moved the cursor past the message.
      const isPassed = failure?.reason === STALE && failure.metadata.part === "cursors";
      for (const turn of this.#turns) {
        turn.isCommitted ||= failure === undefined || (isPassed && this.#turns.length === 1);
        turn.mayCommitLater = mayCommitLater(failure);
      }
      for (const lease of this.#leases) {
        lease.endCommit(failure);
      }
      for (const span of spans) {
        span?.end(failure);
      }
    }
  }

  async #call(): Promise<Committed> {
    const [request, start] = [this.#request, performance.now()];
    const tags = this.#leases.map(({ tag }) => tag);
    request.settlements =
      tags.length > 0 ? [{ tags, outcome: protocol.SettlementOutcome.ACCEPT }] : [];
    request.id ??= randomBytes(16);
    const note = ({ metadata, applied, reason }: MillraceError): void => {
      if (metadata.outcome === "refused") {
        // The refusal is final for the id.
        request.id = randomBytes(16);
        this.#doubtSince = undefined;
      } else if (applied !== "no" && reason !== "UNIMPLEMENTED") {
        this.#doubtSince ??= start;
      }
      this.#setAge();
    };
    this.#setAge();
    // The leader of the first input gets the commit.
    const [lease, turn] = [this.#leases.at(0), this.#turns.at(0)];
    const address = lease?.address ?? turn?.open.address;
    const partition = lease ? 0 : request.cursors?.cursors?.[0]?.partition;
    try {
      const reply = await this.#connection.call(
        COMMIT,
        request,
        this.#settings.timeout,
        address === undefined ? undefined : { address, partition },
        note,
      );
      this.#doubtSince ??= start;
      return reply;
    } catch (error) {
      note(unsent(error));
      throw error;
    }
  }

  #setAge(): void {
    const since = this.#doubtSince;
    this.#request.age =
      since === undefined ? undefined : duration(Math.ceil(performance.now() - since));
  }
}
