/** The handler and the settings of a reader in a consumer group. */

import { randomBytes } from "node:crypto";

import { span, text, wrong } from "./arguments";
import type * as protocol from "./generated/protocol";
import type { Event } from "./message";
import { AHEAD_BYTES, AHEAD_MESSAGES, type Position, position } from "./reader";
import { duration } from "./time";
import type { Draft } from "./wire";

/**
 * Handles a message of a topic. If it returns, the group's cursor moves past the message. After any
 * error, it gets the same message again, and also if it has given the message to a commit that has
 * not succeeded. The signal is aborted at the end of the grace period.
 */
export type GroupHandler = (event: Event, context: { readonly signal: AbortSignal }) => unknown;

export interface GroupOptions {
  /** Where a group begins that has no cursor in the topic yet. The default is the oldest message. */
  from?: Position;
  /**
   * Makes the member static: after it has stopped, its partitions wait for `sessionTimeout` for a
   * member with the same instance.
   */
  instance?: string;
  /** Number of handlers that run at the same time, each for another partition. The default is 1. */
  concurrency?: number;
  /**
   * How often a message is given to the handler before the call fails with `HANDLER_FAILED`. The
   * default is 10; 0 means for ever.
   */
  attemptsMax?: number;
  /** Ends the call: it waits for running handlers, commits, and leaves the group. */
  signal?: AbortSignal;
  /** Time in milliseconds that running handlers have at the end. The default is 25 000. */
  grace?: number;
  /**
   * A member that is silent for this many milliseconds loses its partitions: 6 000 to 1 800 000.
   * The default is 30 000.
   */
  sessionTimeout?: number;
  /** Upper bound for the messages that are received and not handled. The default is 1024. */
  prefetch?: number;
}

/** The options of a call, checked and with their defaults. */
export interface GroupSettings {
  readonly address: string;
  /** What each stream of the member says first. */
  readonly open: Draft<protocol.SubscribeOpen>;
  readonly concurrency: number;
  readonly attemptsMax: number;
  readonly graceMs: number;
  /** A stream that is silent for this long counts as ended. */
  readonly silenceMs: number;
}

export function groupSettings(
  address: string,
  group: string,
  options: GroupOptions,
): GroupSettings {
  const { from = "earliest", instance = "", concurrency = 1, attemptsMax = 10 } = options;
  const sessionMs = span("sessionTimeout", options.sessionTimeout) ?? 30_000;
  if (text("group", group) === "") {
    throw wrong("group", group, "a name");
  }
  if (!Number.isInteger(attemptsMax) || attemptsMax < 0) {
    throw wrong("attemptsMax", attemptsMax, "a whole number, at least 0");
  }
  if (sessionMs < 6_000 || sessionMs > 1_800_000) {
    throw wrong("sessionTimeout", sessionMs, "6000 to 1800000 milliseconds");
  }
  const open = {
    address,
    group,
    from: position(from),
    instance: text("instance", instance),
    member: randomBytes(16).toString("hex"),
    credit: { messages: options.prefetch ?? AHEAD_MESSAGES, bytes: AHEAD_BYTES },
    sessionTimeout: duration(sessionMs),
  };
  const graceMs = span("grace", options.grace) ?? 25_000;
  return { address, open, concurrency, attemptsMax, graceMs, silenceMs: sessionMs / 2 };
}
