/** The lease of a message, and its settlement. */

import { type MillraceError, STALE, mayCommitLater, withApplied } from "./errors";
import { SettlementOutcome } from "./generated/protocol";

/** A settlement. Messages with equal settlements are sent together. */
export interface Verdict {
  readonly outcome: number;
  readonly delay: number | undefined;
  readonly note: string;
}

/** The verdict of a lease that a commit has ended. It is never sent. */
export const COMMITTED: Verdict = { outcome: SettlementOutcome.ACCEPT, delay: undefined, note: "" };
const RELEASED: Verdict = { outcome: SettlementOutcome.RELEASE, delay: undefined, note: "" };

/**
 * A lease. The program can await it after settling the message, to know that the broker has
 * confirmed that.
 */
export class Lease implements PromiseLike<void> {
  readonly address: string;
  readonly tag: string;
  /** Size of the message, as it counts for the credit. */
  readonly size: number;
  readonly since = performance.now();
  /** When the message expires, by `performance.now()`; undefined if it never does. */
  expiresAt: number | undefined;
  /** Its time to live at its arrival, if the deadline of a request ends it earlier. */
  timeLeftMs: number | undefined;
  /** When the caller of a request has given up, by `performance.now()`. */
  deadline = Infinity;
  /** Number of log entries about the duration of the work. */
  reports = 0;
  verdict: Verdict | undefined;
  /** Whether the program has taken the message from the buffer. */
  isBegun = false;
  /** Whether a settlement was sent whose answer was lost. */
  isAttempted = false;
  /** Whether a commit was given the message, so that only its success accepts it. */
  isInCommit = false;
  isCommitting = false;
  /** Whether the last commit has failed for a temporary reason. */
  mayCommitLater = false;
  /** A loss during a commit. It is held back, since the commit itself ends the lease. */
  #loss: Error | undefined;
  readonly #settle: (lease: Lease) => void;
  #stopping: AbortController | undefined;
  #stopped: Error | undefined;
  #result: { error: MillraceError | undefined } | undefined;
  #waiting: ((error: MillraceError | undefined) => void)[] | undefined;

  constructor(address: string, tag: string, size: number, settle: (lease: Lease) => void) {
    this.address = address;
    this.tag = tag;
    this.size = size;
    this.#settle = settle;
  }

  /** Sets the expiry to the end of the time to live, or to the deadline of a request. */
  expireIn(timeLeftMs: number, deadlineMs: number): void {
    this.deadline = this.since + deadlineMs;
    this.expiresAt = this.since + Math.min(timeLeftMs, deadlineMs);
    this.timeLeftMs = deadlineMs < timeLeftMs ? timeLeftMs : undefined;
  }

  settle(verdict: Verdict): this {
    if (this.verdict !== undefined) {
      throw new Error("the message is settled already");
    }
    this.verdict = verdict;
    this.#settle(this);
    return this;
  }

  /** Releases the message unless it is settled. */
  release(): void {
    if (this.verdict === undefined) {
      this.settle(RELEASED);
    }
  }

  /** Aborted when the work on the message should stop. */
  get signal(): AbortSignal {
    // Created when it is first used: few handlers need it, and it is expensive.
    this.#stopping ??= new AbortController();
    if (this.#stopped !== undefined) {
      this.#stopping.abort(this.#stopped);
    }
    return this.#stopping.signal;
  }

  get isStopped(): boolean {
    return this.#stopped !== undefined;
  }

  lose(reason: Error): void {
    if (this.isCommitting) {
      this.#loss = reason;
    } else {
      this.stop(reason);
    }
  }

  endCommit(failure: MillraceError | undefined): void {
    this.mayCommitLater = mayCommitLater(failure);
    this.isCommitting = false;
    if (this.verdict === undefined && failure === undefined) {
      this.settle(COMMITTED);
    } else if (this.verdict === undefined && this.#loss !== undefined) {
      this.stop(this.#loss);
    }
  }

  stop(reason: Error): void {
    this.#stopped ??= reason;
    this.#stopping?.abort(this.#stopped);
  }

  /**
   * Passes the broker's answer to the program. Returns false if the program does not wait for it.
   */
  decided(error: MillraceError | undefined): boolean {
    // The first attempt has probably settled the message.
    const isUnknown = error?.reason === STALE && this.isAttempted;
    this.#result = { error: isUnknown ? withApplied(error, "unknown") : error };
    for (const tell of this.#waiting ?? []) {
      tell(this.#result.error);
    }
    return this.#waiting !== undefined;
  }

  then<Done = void, Failed = never>(
    // eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- as TypeScript has it
    onDone?: ((value: void) => Done | PromiseLike<Done>) | null,
    onFailed?: ((reason: unknown) => Failed | PromiseLike<Failed>) | null,
  ): Promise<Done | Failed> {
    return new Promise<void>((resolve, reject) => {
      const tell = (error: MillraceError | undefined): void => {
        if (error === undefined) {
          resolve();
        } else {
          reject(error);
        }
      };
      if (this.#result === undefined) {
        (this.#waiting ??= []).push(tell);
      } else {
        tell(this.#result.error);
      }
    }).then(onDone, onFailed);
  }
}
