/** The buffer for messages until the program takes them. */

import { Deque } from "./deque";
import { located } from "./errors";

export class Mailbox<T> {
  /** More messages are requested if this many are left, or fewer. */
  low = 0;
  readonly #wantsMore: () => void;
  /** Called with each message that leaves the buffer. False keeps it from the program. */
  readonly #mayTake: ((item: T) => boolean) | undefined;
  readonly #items = new Deque<{ item: T; since: number }>();
  #takers: (() => void)[] = [];
  #end: { error: Error | undefined } | undefined;

  constructor(wantsMore: () => void, mayTake?: (item: T) => boolean) {
    this.#wantsMore = wantsMore;
    this.#mayTake = mayTake;
  }

  get length(): number {
    return this.#items.length;
  }

  /** Whether the program waits for a message. */
  get isWanted(): boolean {
    return this.#takers.length > 0;
  }

  /** When the oldest message arrived, by `performance.now()`; infinite if there is none. */
  get oldestAt(): number {
    return this.#items.first()?.since ?? Infinity;
  }

  put(items: readonly T[]): void {
    const since = performance.now();
    for (const item of items) {
      this.#items.push({ item, since });
    }
    if (items.length > 0) {
      this.wake();
    }
  }

  /** Ends the mailbox. Once it is empty, callers of `take` get the error. */
  end(error?: Error): void {
    this.#end ??= { error };
    this.wake();
  }

  /** Wakes all callers that wait for a change. */
  wake(): void {
    const takers = this.#takers;
    this.#takers = [];
    for (const taker of takers) {
      taker();
    }
  }

  /** Takes the next message, if there is one. Throws the error with which the mailbox has ended. */
  take(): T | undefined {
    for (let next = this.#items.shift(); next !== undefined; next = this.#items.shift()) {
      if (this.#mayTake?.(next.item) === false) {
        continue;
      }
      if (this.length === this.low) {
        this.#wantsMore();
      }
      return next.item;
    }
    if (this.#end?.error !== undefined) {
      throw this.#end.error;
    }
    return undefined;
  }

  get hasEnded(): boolean {
    return this.#end !== undefined && this.length === 0;
  }

  /** Resolves when `take` may return a message or throw an error. */
  change(): Promise<void> {
    const changed = new Promise<void>((resolve) => this.#takers.push(resolve));
    this.#wantsMore();
    return changed;
  }

  /** Removes messages that the program has not taken. */
  remove(isUnwanted: (item: T, since: number) => boolean): T[] {
    const removed: T[] = [];
    const kept = this.#items.items().filter(({ item, since }) => {
      const isKept = !isUnwanted(item, since);
      if (!isKept) {
        removed.push(item);
      }
      return isKept;
    });
    if (removed.length > 0) {
      this.#items.replace(kept);
    }
    return removed;
  }
}

export interface Taking {
  /** Ends the loop after this number of messages. */
  limit?: number | undefined;
  /** Ends the loop if no message arrives for this time in milliseconds. */
  wait?: number | undefined;
  /** Ends the loop when the signal is aborted. */
  signal?: AbortSignal | undefined;
}

/** A mailbox with functions that start and stop its source. */
export interface Source<T> {
  readonly mailbox: Mailbox<T>;
  stop(): Promise<void> | void;
}

/** Opens the source and yields its messages, until it ends or an option ends the loop. */
export async function* each<T>(
  open: () => Source<T>,
  { limit = Infinity, wait, signal }: Taking,
): AsyncGenerator<T, void, void> {
  const source = open();
  const { mailbox } = source;
  const wake = (): void => {
    mailbox.wake();
  };
  signal?.addEventListener("abort", wake);
  try {
    for (let count = 0; count < limit && signal?.aborted !== true;) {
      const item = mailbox.take();
      if (item !== undefined) {
        count += 1;
        yield item;
      } else if (mailbox.hasEnded || !(await changes(mailbox, wait))) {
        return;
      }
    }
  } catch (error) {
    throw located(error);
  } finally {
    signal?.removeEventListener("abort", wake);
    await source.stop();
  }
}

/** Waits for a change. Returns false if there is none in time. */
async function changes<T>(mailbox: Mailbox<T>, wait: number | undefined): Promise<boolean> {
  if (wait === undefined) {
    await mailbox.change();
    return true;
  }
  const clock = { isOver: false };
  const timer = setTimeout(() => {
    clock.isOver = true;
    mailbox.wake();
  }, wait);
  await mailbox.change();
  clearTimeout(timer);
  return !clock.isOver || mailbox.length > 0;
}
