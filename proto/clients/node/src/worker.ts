/** Passes the messages of a queue to a handler. */

import { Delivery } from "./delivery";
import { checkResult, uncommitted } from "./handler";
import type { Logger } from "./log";
import type { Session } from "./session";

/**
 * Handles a message. If it returns, the message is accepted. If it throws `Reject`, the message
 * becomes a dead letter. After `Retry`, the message is delivered again after the given delay; after
 * any other error, after the queue's backoff. The signal is aborted when the work should stop:
 * because the lease has ended, or the worker or the handler has no time left. The result is then
 * ignored. Returning is a failure if the message was given to a commit that has not succeeded.
 */
export type Handler = (delivery: Delivery, context: { readonly signal: AbortSignal }) => unknown;

export interface WorkOptions {
  /** Number of messages that are handled at the same time. The default is 1. */
  concurrency?: number;
  /**
   * Number of messages to buffer besides those that can begin at once; 0 for none. By default, the
   * worker buffers what it handles in 0.2 s, and returns that if a message has waited for 0.5 s.
   */
  prefetch?: number;
  /** Takes only the messages that fulfil this condition. Needs feature level 5. */
  selector?: string;
  /** Handles messages with the same key one after the other. */
  orderBy?: "key";
  /**
   * Time limit for a handler in milliseconds. After it, the signal is aborted, and the message is
   * delivered again.
   */
  timeout?: number;
  /** Ends the worker: it takes no more messages, and waits for running handlers. */
  signal?: AbortSignal;
  /** Time in milliseconds that running handlers have at the end. The default is 25 000. */
  grace?: number;
  /**
   * Name that `describe` shows for the consumer. By default, it has the host name and the process
   * id.
   */
  name?: string;
}

/**
 * Handles several messages. It may settle single ones; its ending settles all others, as that of a
 * `Handler` does. The signal is aborted when the worker or the handler has no time left. That of a
 * single delivery is also aborted when its lease has ended.
 */
export type BatchHandler = (
  deliveries: Delivery[],
  context: { readonly signal: AbortSignal },
) => unknown;

/** `concurrency` counts batches. */
export interface BatchOptions extends Omit<WorkOptions, "orderBy"> {
  /** Upper bound for the messages of a batch. The default is 100. */
  size?: number;
  /** Time in milliseconds for which the first message of a batch waits for more; 50 by default. */
  wait?: number;
}

/** The options of a worker. For `work`, the size is 1. */
export type Plan = WorkOptions & { readonly size: number; readonly wait: number };

/** One call of the handler. */
class Job {
  readonly deliveries: Delivery[];
  #stopping: AbortController | undefined;
  #stopped: Error | undefined;

  constructor(deliveries: Delivery[]) {
    this.deliveries = deliveries;
  }

  get signal(): AbortSignal {
    // Created when it is first used: few handlers need it, and it is expensive.
    this.#stopping ??= new AbortController();
    if (this.#stopped !== undefined) {
      this.#stopping.abort(this.#stopped);
    }
    return this.#stopping.signal;
  }

  stop(reason: Error): void {
    for (const delivery of this.deliveries) {
      Delivery.lease(delivery).stop(reason);
    }
    this.#stopped ??= reason;
    this.#stopping?.abort(this.#stopped);
  }
}

const GRACE_MS = 25_000;
/** Time that handlers have after their signal was aborted. */
const LAST_MS = 1_000;
/**
 * Upper bound for the messages that wait for an earlier one with the same key, per concurrent
 * handler.
 */
const BEHIND_MAX = 10;

export class Worker {
  readonly #session: Session;
  readonly #handler: BatchHandler;
  readonly #log: Logger;
  readonly #options: Plan;
  readonly #places: number;
  readonly #working = new Set<Job>();
  /** The next batch. A place is free for it. */
  #batch: Delivery[] = [];
  /** Runs while that batch waits for more messages. */
  #filling: NodeJS.Timeout | undefined;
  /** For each key that is being handled, the messages that wait for it. */
  readonly #behind = new Map<string | undefined, Delivery[]>();
  #waiting = 0;
  #wake: (() => void) | undefined;

  constructor(session: Session, handler: BatchHandler, log: Logger, options: Plan) {
    this.#session = session;
    this.#handler = handler;
    this.#log = log;
    this.#options = options;
    this.#places = options.concurrency ?? 1;
  }

  /**
   * Resolves after the signal, when all messages are settled. Throws if the queue cannot be
   * consumed.
   */
  async run(): Promise<void> {
    const { signal, grace = GRACE_MS } = this.#options;
    const stop = (): void => {
      this.#session.mailbox.wake();
      this.#wake?.();
    };
    signal?.addEventListener("abort", stop);
    try {
      while (signal?.aborted !== true) {
        await this.#next();
      }
    } finally {
      signal?.removeEventListener("abort", stop);
      const stopped = this.#session.stop();
      await this.#finish(grace);
      await stopped;
      await this.#session.close();
    }
  }

  /** Starts to handle the next message, or waits until this may be possible. */
  async #next(): Promise<void> {
    if (this.#working.size >= this.#places || this.#waiting >= BEHIND_MAX * this.#places) {
      await this.#change();
      return;
    }
    const delivery = this.#session.mailbox.take();
    if (delivery === undefined) {
      if (this.#batch.length > 0 && this.#filling === undefined) {
        this.#begin(undefined);
      } else {
        await this.#session.mailbox.change();
      }
      return;
    }
    const bytes = this.#options.orderBy === "key" ? delivery.keyBytes : undefined;
    const key = bytes && Buffer.from(bytes).toString("latin1");
    const behind = this.#behind.get(key);
    if (behind !== undefined) {
      behind.push(delivery);
      this.#waiting += 1;
      this.#session.vacate(1);
      return;
    }
    if (key !== undefined) {
      this.#behind.set(key, []);
    }
    if (this.#batch.push(delivery) === this.#options.size) {
      this.#begin(key);
    } else if (this.#batch.length === 1) {
      this.#filling = setTimeout(() => {
        this.#filling = undefined;
        this.#session.mailbox.wake();
      }, this.#options.wait);
    }
  }

  #begin(key: string | undefined): void {
    const job = new Job(this.#batch);
    clearTimeout(this.#filling);
    this.#batch = [];
    this.#session.occupy(this.#options.size - job.deliveries.length);
    void this.#work(job, key);
  }

  #change(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  /** Runs a job, and then those with the same key that have arrived meanwhile. */
  async #work(first: Job, key: string | undefined): Promise<void> {
    for (let next: Job | undefined = first; next !== undefined;) {
      const job = next;
      this.#working.add(job);
      try {
        checkResult(await this.#call(job));
        this.#returned(job.deliveries);
      } catch (error) {
        this.#failed(job.deliveries, error);
      }
      this.#working.delete(job);
      const behind = this.#behind.get(key)?.shift();
      next = behind && new Job([behind]);
      if (next === undefined) {
        this.#behind.delete(key);
        this.#session.vacate(this.#options.size);
      } else {
        this.#waiting -= 1;
      }
      this.#wake?.();
    }
  }

  /** Settles the messages of a handler that has returned. */
  #returned(deliveries: readonly Delivery[]): void {
    let open: Delivery[] | undefined;
    for (const delivery of deliveries) {
      const lease = Delivery.lease(delivery);
      if (delivery.isSettled) {
        continue;
      }
      if (lease.isStopped) {
        delivery.release();
      } else if (lease.isInCommit) {
        (open ??= []).push(delivery);
      } else {
        delivery.accept();
      }
    }
    if (open !== undefined) {
      this.#failed(open, uncommitted());
    }
  }

  #failed(deliveries: readonly Delivery[], error: unknown): void {
    // One refusal ends the handler for all messages of its batch.
    const isLater = deliveries.some((delivery) => Delivery.lease(delivery).mayCommitLater);
    for (const delivery of deliveries) {
      const facts = { queue: this.#session.address, offset: delivery.offset, error };
      if (!delivery.isSettled) {
        Delivery.lease(delivery).mayCommitLater = isLater;
        if (!delivery.failed(error)) {
          this.#log.error("millrace: handling a message failed", facts);
        }
      } else if (!Delivery.lease(delivery).isStopped) {
        this.#log.error("millrace: a handler failed after its message was settled", facts);
      }
    }
  }

  /** Calls the handler. Its result may have to be awaited. */
  #call(job: Job): unknown {
    const { timeout } = this.#options;
    const work = this.#handler(job.deliveries, job);
    if (timeout === undefined) {
      return work;
    }
    const { promise: late, reject } = Promise.withResolvers<never>();
    const timer = setTimeout(() => {
      const error = new Error(`the handler took longer than ${timeout} ms`);
      this.#failed(job.deliveries, error);
      job.stop(error);
      reject(error);
    }, timeout);
    return Promise.race([work, late]).finally(() => {
      clearTimeout(timer);
    });
  }

  /** Waits for running handlers. After the time limit, aborts their signals. */
  async #finish(grace: number): Promise<void> {
    clearTimeout(this.#filling);
    for (const behind of [this.#batch, ...this.#behind.values()]) {
      for (const delivery of behind.splice(0)) {
        delivery.release();
      }
    }
    await this.#idle(grace);
    for (const job of this.#working) {
      job.stop(new Error("the worker ends"));
    }
    await this.#idle(LAST_MS);
  }

  /** Resolves when no handler is running, or after this time in milliseconds. */
  async #idle(ms: number): Promise<void> {
    const clock = { isOver: false };
    const timer = setTimeout(() => {
      clock.isOver = true;
      this.#wake?.();
    }, ms);
    while (!clock.isOver && this.#working.size > 0) {
      await this.#change();
    }
    clearTimeout(timer);
  }
}
