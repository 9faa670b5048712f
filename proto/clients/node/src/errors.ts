/** Errors of the broker and the client, and errors for handlers. */

import { type Metadata, type StatusObject, status } from "@grpc/grpc-js";

import { span } from "./arguments";
import * as protocol from "./generated/protocol";
import type { Fields } from "./message";
import { Reader, decode } from "./wire";

/** Whether an operation that returned an error has taken effect. */
export type Applied = "no" | "yes" | "unknown";

/** The connection was lost before an answer arrived, or could not be opened. */
export const CONNECTION_LOST = "CONNECTION_LOST";
/** No answer to a request came in time, or none can come any more. */
export const NO_ANSWER = "NO_ANSWER";
/** A reader in a group has given up. The metadata `partition` and `offset` name the message. */
export const HANDLER_FAILED = "HANDLER_FAILED";
/** The client was closed. */
export const CLOSED = "CLOSED";
/** The broker has sent something that this client cannot decode. */
export const PROTOCOL = "PROTOCOL";
/** The lease has ended, so the settlement came too late. */
export const STALE = "STALE_DELIVERY";

const UNAVAILABLE = new Set([
  "SHARD_UNAVAILABLE",
  "NOT_LEADER",
  "DRAINING",
  "AUTHORIZATION_UNAVAILABLE",
  CONNECTION_LOST,
]);
/** Reasons that end by themselves if the broker says when to try again. */
const PASSING_AFTER = new Set([...UNAVAILABLE, "QUOTA_EXCEEDED"]);
const PASSING = new Set(["DRAINING", "OVERLOADED", "CREDENTIAL_EXPIRED", CONNECTION_LOST]);
const BLOCKED = new Set(["QUEUE_FULL", "PAUSED", "QUOTA_EXCEEDED", "DISK_FULL", "OVERLOADED"]);

/** Time until a handler gets its message again after a temporary refusal of its commit. */
export const REFUSAL_PAUSE_MS = 1_000;

export interface MillraceErrorOptions extends ErrorOptions {
  applied?: Applied;
  retryAfter?: number | undefined;
  metadata?: Readonly<Record<string, string>>;
}

/** An error from the broker or from the client itself. */
export class MillraceError extends Error {
  /** Stable code for programs. docs/errors.md lists those of the broker. */
  readonly reason: string;
  /** Whether the operation has taken effect. */
  readonly applied: Applied;
  /** Time in milliseconds after which the same call may succeed. */
  readonly retryAfter: number | undefined;
  /** Details for programs: `address`, `field`, `limit`, `actual`. */
  readonly metadata: Readonly<Record<string, string>>;

  constructor(reason: string, message: string, options: MillraceErrorOptions = {}) {
    super(message, options);
    this.name = "MillraceError";
    this.reason = reason;
    this.applied = options.applied ?? "no";
    this.retryAfter = options.retryAfter;
    this.metadata = options.metadata ?? {};
  }

  /** Whether the same call may succeed later. */
  get retryable(): boolean {
    return this.retryAfter !== undefined || UNAVAILABLE.has(this.reason);
  }
}

/** A message that was not stored, or that may not be if its error has `applied: "unknown"`. */
export interface Refusal {
  /** Number of earlier calls of `send` on this publisher. */
  readonly index: number;
  readonly error: MillraceError;
  /** The arguments to send it again. Missing once the refused messages of a flush have 16 MiB. */
  readonly message: { readonly payload: Buffer | null; readonly fields: Fields } | undefined;
}

/** Some messages of a publisher were not stored. */
export class PublishError extends MillraceError {
  /** Number of such messages since the last `flush`. */
  readonly count: number;
  /** The first million of them, in the order of sending. */
  readonly refused: readonly Refusal[];
  /** The errors of `refused`. */
  readonly failures: readonly MillraceError[];

  /** @internal */
  constructor(refused: readonly Refusal[], count: number) {
    const [{ error: first }] = refused;
    const others = count > 1 ? ` (and ${count - 1} more)` : "";
    super(first.reason, first.message + others, first);
    this.name = "PublishError";
    this.count = count;
    this.refused = refused;
    // A log of the error would otherwise show the payloads.
    Object.defineProperty(this, "refused", { enumerable: false });
    this.failures = refused.map(({ error }) => error);
  }
}

/**
 * Thrown by a handler to turn its message into a dead letter, because handling it can never
 * succeed.
 */
export class Reject extends Error {
  override readonly name = "Reject";
}

/**
 * Thrown by a handler to get its message again after `delay` milliseconds, or after the queue's
 * backoff.
 */
export class Retry extends Error {
  override readonly name = "Retry";
  readonly delay: number | undefined;

  constructor(reason = "", options: ErrorOptions & { delay?: number } = {}) {
    super(reason, options);
    this.delay = span("delay", options.delay);
  }
}

/** Whether the cause is likely to end by itself, so that the client retries the call. */
export function isTransient(error: MillraceError): boolean {
  return (
    PASSING.has(error.reason) || (PASSING_AFTER.has(error.reason) && error.retryAfter !== undefined)
  );
}

/** Whether the cause is the state of a target or a broker, and not the content of the commit. */
export function mayCommitLater(error: MillraceError | undefined): boolean {
  return error !== undefined && (error.retryable || BLOCKED.has(error.reason));
}

/** Returns a copy of the error with another value of `applied`. */
export function withApplied(error: MillraceError, applied: Applied): MillraceError {
  const { reason, message, retryAfter, metadata, cause } = error;
  const options = { applied, retryAfter, metadata };
  return new MillraceError(reason, message, cause === undefined ? options : { ...options, cause });
}

export function closed(): MillraceError {
  return new MillraceError(CLOSED, "the client is closed");
}

/** The error of a call that could not begin, because another one has just closed its connection. */
export function unsent(cause: unknown): MillraceError {
  return cause instanceof MillraceError
    ? cause
    : new MillraceError(CONNECTION_LOST, String(cause), { cause });
}

/** The error of a server that stops, if it has not sent one. */
export function draining(): MillraceError {
  return new MillraceError("DRAINING", "the server stops");
}

/** Converts an error in an answer. */
export function fromWire(error: protocol.Error): MillraceError {
  const { NOT_APPLIED, APPLIED } = protocol.Applied;
  const known = new Map<number, Applied>([
    [NOT_APPLIED, "no"],
    [APPLIED, "yes"],
  ]);
  const after = error.retryAfter;
  return new MillraceError(error.reason, error.message, {
    applied: known.get(error.applied) ?? "unknown",
    retryAfter: after && after.seconds * 1_000 + after.nanos / 1e6,
    metadata: Object.fromEntries(error.metadata.map(({ key, value }) => [key, value])),
  });
}

/** Converts the status of a failed call. */
export function fromStatus(failure: StatusObject): MillraceError {
  const refusal = detail(failure.metadata);
  if (refusal !== undefined) {
    return fromWire(refusal);
  }
  if (failure.code === status.UNAVAILABLE) {
    const text = explain(failure.details);
    // If there was a connection, gRPC does not tell whether the server has received the call.
    const applied = text === failure.details ? "unknown" : "no";
    return new MillraceError(CONNECTION_LOST, text, { applied });
  }
  if (failure.code === status.INTERNAL) {
    // A proxy resets the stream when its server dies. The broker's own errors have details.
    return new MillraceError(CONNECTION_LOST, failure.details, { applied: "unknown" });
  }
  return new MillraceError(status[failure.code], failure.details, { applied: "unknown" });
}

/**
 * Shortens what gRPC says about a connection that could not be opened. Names the remedy if TLS is
 * the cause. Returns other texts unchanged.
 */
function explain(details: string): string {
  const found =
    /^No connection established\. Last error: (?:Error: )?(.*?)\.? Resolution note:/s.exec(details);
  if (found === null) {
    return details;
  }
  const [, cause] = found;
  if (/wrong version number/i.test(cause)) {
    return "the server does not speak TLS, so use http://";
  }
  if (cause.includes("ALTNAME_INVALID")) {
    return "the server's certificate is for another host name";
  }
  if (/certificate/i.test(cause)) {
    return `the server's certificate is not trusted here; see \`tlsAuthorities\` (${cause})`;
  }
  return `nobody answers: ${cause.trim()}`;
}

/**
 * Lets the stack of an error begin at the call of the program, and not where the client has learned
 * of the error. Returns the error.
 */
export function located(error: unknown): Error {
  if (error instanceof MillraceError) {
    Error.captureStackTrace(error, located);
  }
  return error as Error;
}

/** Waits for the result of a call, whose errors are `located`. */
export async function called<T>(result: Promise<T>): Promise<T> {
  try {
    return await result;
  } catch (error) {
    throw located(error);
  }
}

/** Finds the broker's error in the details of a `google.rpc.Status`. */
function detail(metadata: Metadata): protocol.Error | undefined {
  const [bytes] = metadata.get("grpc-status-details-bin");
  if (!Buffer.isBuffer(bytes)) {
    return undefined;
  }
  const from = new Reader(bytes);
  while (from.at < bytes.length) {
    const tag = from.number();
    if (tag !== 26) {
      from.skip(tag);
      continue;
    }
    const any = from.blob();
    const [type, value] = [new Reader(any), new Reader(any)];
    if (type.number() === 10 && type.string().endsWith("/millrace.v1.Error")) {
      value.skip(value.number());
      value.number();
      return decode(protocol.readError, value.blob());
    }
  }
  return undefined;
}
