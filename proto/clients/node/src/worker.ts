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
  readonly #handler: Handler;
  readonly #log: Logger;
  readonly #options: WorkOptions;
  readonly #places: number;
  readonly #working = new Set<Delivery>();
  /** For each key that is being handled, the messages that wait for it. */
  readonly #behind = new Map<string | undefined, Delivery[]>();
  #waiting = 0;
  #wake: (() => void) | undefined;

  constructor(session: Session, handler: Handler, log: Logger, options: WorkOptions) {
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
      await this.#session.mailbox.change();
      return;
    }
    const bytes = this.#options.orderBy === "key" ? delivery.keyBytes : undefined;
    const key = bytes && Buffer.from(bytes).toString("latin1");
    const behind = this.#behind.get(key);
    if (behind !== undefined) {
      behind.push(delivery);
      this.#waiting += 1;
      this.#session.vacate();
      return;
    }
    if (key !== undefined) {
      this.#behind.set(key, []);
    }
    this.#working.add(delivery);
    void this.#work(delivery, key);
  }

  #change(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  /** Handles a message, and then those with the same key that have arrived meanwhile. */
  async #work(first: Delivery, key: string | undefined): Promise<void> {
    for (let next: Delivery | undefined = first; next !== undefined;) {
      const delivery: Delivery = next;
      try {
        checkResult(await this.#call(delivery));
        returned(delivery);
      } catch (error) {
        this.#failed(delivery, error);
      }
      this.#working.delete(delivery);
      next = this.#behind.get(key)?.shift();
      if (next === undefined) {
        this.#behind.delete(key);
        this.#session.vacate();
      } else {
        this.#waiting -= 1;
        this.#working.add(next);
      }
      this.#wake?.();
    }
  }

  #failed(delivery: Delivery, error: unknown): void {
    const facts = { queue: this.#session.address, offset: delivery.offset, error };
    if (!delivery.isSettled) {
      if (!delivery.failed(error)) {
        this.#log.error("millrace: handling a message failed", facts);
      }
    } else if (!Delivery.lease(delivery).isStopped) {
      this.#log.error("millrace: a handler failed after its message was settled", facts);
    }
  }

  /** Calls the handler. Its result may have to be awaited. */
  #call(delivery: Delivery): unknown {
    const { timeout } = this.#options;
    // The delivery is also the context, because it has the property `signal`.
    const work = this.#handler(delivery, delivery);
    if (timeout === undefined) {
      return work;
    }
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise((_, reject) => {
      timer = setTimeout(() => {
        const error = new Error(`the handler took longer than ${timeout} ms`);
        this.#failed(delivery, error);
        Delivery.lease(delivery).stop(error);
        reject(error);
      }, timeout);
    });
    return Promise.race([work, late]).finally(() => {
      clearTimeout(timer);
    });
  }

  /** Waits for running handlers. After the time limit, aborts their signals. */
  async #finish(grace: number): Promise<void> {
    for (const behind of this.#behind.values()) {
      for (const delivery of behind.splice(0)) {
        delivery.release();
      }
    }
    await this.#idle(grace);
    for (const delivery of this.#working) {
      Delivery.lease(delivery).stop(new Error("the worker ends"));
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

/** Settles a message whose handler has returned. Throws if that was not the end of its work. */
function returned(delivery: Delivery): void {
  const lease = Delivery.lease(delivery);
  if (delivery.isSettled) {
    return;
  }
  if (lease.isStopped) {
    delivery.release();
  } else if (lease.isInCommit) {
    throw uncommitted();
  } else {
    delivery.accept();
  }
}
