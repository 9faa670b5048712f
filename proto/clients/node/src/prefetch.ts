/**
 * Computes how many messages a consumer requests: those that it can begin now, and as many as it
 * handles soon. Other consumers can have the rest.
 */

const AHEAD_MS = 200;
const MESSAGES_MAX = 4_096;

/** Number of messages that the program has finished, and the mean time that a slot was in use. */
interface Progress {
  readonly ended: number;
  readonly busyMs: number;
}

export class Prefetch {
  /** Number of messages to buffer besides those that the program can begin now. */
  ahead: number;
  readonly isFixed: boolean;
  /** Number of messages that the program can handle at the same time. */
  readonly #slots: number;
  /** For `consume`, a fixed number is the whole buffer. */
  readonly #isWhole: boolean;
  #free: number;
  #taken = 0;
  #busyMs = 0;
  #busyAt = 0;
  #since: Progress = { ended: 0, busyMs: 0 };
  /** When `ahead` was last computed. */
  #changed = this.#since;

  /** `handlers` is the number of messages that a worker handles at once; a loop has none. */
  constructor(fixed: number | undefined, handlers: number | undefined) {
    this.ahead = fixed ?? 0;
    this.isFixed = fixed !== undefined;
    this.#isWhole = this.isFixed && handlers === undefined;
    this.#free = this.#slots = handlers ?? 1;
  }

  /** Notes that the program has taken this many messages. */
  took(messages = 1): void {
    this.#taken += messages;
    this.#setFree(Math.max(this.#free - messages, 0));
  }

  /** Notes that a worker can begin this many more messages. */
  vacated(messages: number): void {
    this.#setFree(this.#free + messages);
  }

  /** Notes that the program waits for a message. */
  waits(): void {
    this.#setFree(Math.max(this.#free, 1));
  }

  /** Returns how many messages to request, if this many are buffered or requested. */
  missing(coming: number): number {
    this.#adjust();
    const free = this.#isWhole ? 0 : Math.min(this.#free, MESSAGES_MAX);
    return (coming - free) * 2 > this.ahead ? 0 : free + this.ahead - coming;
  }

  /** Empties the buffer, because the measurement has turned out to be wrong. */
  forget(): void {
    this.ahead = 0;
    this.#since = this.#changed = this.#progress();
  }

  #setFree(free: number): void {
    if (free !== this.#free) {
      this.#tick();
      this.#free = free;
    }
  }

  #tick(): void {
    const now = performance.now();
    this.#busyMs += (now - this.#busyAt) * (1 - this.#free / this.#slots);
    this.#busyAt = now;
  }

  #progress(): Progress {
    this.#tick();
    return { ended: this.#taken - (this.#slots - this.#free), busyMs: this.#busyMs };
  }

  /** Sets the size of the buffer from the finished messages. It at most doubles each time. */
  #adjust(): void {
    const now = this.#progress();
    const fresh = now.ended - this.#changed.ended;
    const isEarly = fresh < this.ahead / 4 && now.busyMs - this.#changed.busyMs < AHEAD_MS;
    if (this.isFixed || fresh <= 0 || isEarly) {
      return;
    }
    const ended = now.ended - this.#since.ended;
    const busyMs = Math.max(now.busyMs - this.#since.busyMs, 0.001);
    const wanted = Math.floor((ended * AHEAD_MS) / busyMs);
    this.ahead = Math.min(wanted, Math.max(this.ahead * 2, 1), MESSAGES_MAX);
    this.#changed = now;
    // Handlers that began together end together, so a measurement covers all of them.
    if (busyMs >= AHEAD_MS && ended >= this.#slots) {
      this.#since = now;
    }
  }
}
