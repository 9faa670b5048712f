/** The partitions of a member of a group, with their messages. They outlive the streams. */

import { Deque } from "./deque";
import type * as protocol from "./generated/protocol";

export class Partition {
  readonly number: number;
  readonly epoch: number;
  readonly waiting = new Deque<protocol.StreamMessage>();
  /** One past the last handled message. */
  done: bigint;
  /** The message that was given to the handler, and has not succeeded. */
  begun: protocol.StreamMessage | undefined;
  failures = 0;
  /** Set between two attempts with a message. */
  pause: NodeJS.Timeout | undefined;
  isQueued = false;
  isRunning = false;
  isRevoked = false;

  constructor({ partition, epoch, start }: protocol.Assigned) {
    this.number = partition;
    this.epoch = epoch;
    this.done = start;
  }

  /** One past the last message that was begun. */
  get next(): bigint {
    return this.begun === undefined ? this.done : this.begun.offset + 1n;
  }
}

export class HeldPartitions {
  readonly #all = new Map<number, Partition>();
  readonly #turns = new Deque<Partition>();
  readonly #revoked = new Set<Partition>();
  readonly #uncommitted = new Set<Partition>();

  assign(assigned: protocol.Assigned): void {
    if (!this.#all.has(assigned.partition)) {
      this.#all.set(assigned.partition, new Partition(assigned));
    }
  }

  add(stored: protocol.StreamMessage): void {
    const partition = this.#all.get(stored.partition);
    if (partition?.isRevoked === false) {
      partition.waiting.push(stored);
      this.queue(partition);
    }
  }

  revoke(number: number): void {
    const partition = this.#all.get(number);
    if (partition !== undefined) {
      partition.isRevoked = true;
      partition.waiting.replace([]);
      this.#revoked.add(partition);
    }
  }

  /** Gives a partition a turn, unless it has one or is busy. */
  queue(partition: Partition): void {
    if (!partition.isQueued && !partition.isRunning && partition.pause === undefined) {
      partition.isQueued = true;
      this.#turns.push(partition);
    }
  }

  /** Returns the next message for the handler. Its partition counts as running. */
  begin(): [Partition, protocol.StreamMessage] | undefined {
    for (let partition; (partition = this.#turns.shift()) !== undefined;) {
      partition.isQueued = false;
      partition.begun ??= partition.waiting.shift();
      if (partition.begun !== undefined && !partition.isRevoked) {
        partition.isRunning = true;
        return [partition, partition.begun];
      }
    }
    return undefined;
  }

  succeed(partition: Partition): void {
    partition.done = partition.next;
    partition.begun = undefined;
    partition.failures = 0;
    this.#uncommitted.add(partition);
    this.queue(partition);
  }

  /** Drops the messages that were not begun, and returns where the next stream continues. */
  dropWaiting(): protocol.HeldPartition[] {
    return [...this.#all.values()].map((partition) => {
      partition.waiting.replace([]);
      // The last stream may have lost a commit.
      this.#uncommitted.add(partition);
      return { partition: partition.number, epoch: partition.epoch, next: partition.next };
    });
  }

  /** Forgets the revoked partitions without a running handler. */
  release(): protocol.Released[] {
    const idle = [...this.#revoked].filter(({ isRunning }) => !isRunning);
    return idle.map((partition) => {
      this.#all.delete(partition.number);
      this.#revoked.delete(partition);
      this.#uncommitted.delete(partition);
      return { partition: partition.number, offset: partition.done };
    });
  }

  /** Returns the cursors that have moved since the last call. */
  commit(): protocol.PartitionCursor[] {
    const moved = [...this.#uncommitted];
    this.#uncommitted.clear();
    return moved.map(({ number, done }) => ({ partition: number, offset: done }));
  }
}
