/** Converts times and durations between milliseconds and the protocol's seconds and nanoseconds. */

import type * as protocol from "./generated/protocol";

/** Longest time that a timer of Node can wait. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

export function date(time: protocol.Timestamp | undefined): Date {
  return new Date(time === undefined ? 0 : milliseconds(time));
}

export function timestamp(moment: Date): protocol.Timestamp {
  const seconds = Math.floor(moment.getTime() / 1_000);
  return { seconds, nanos: (moment.getTime() - seconds * 1_000) * 1e6 };
}

export function duration(ms: number): protocol.Duration {
  const seconds = Math.floor(ms / 1_000);
  return { seconds, nanos: Math.round((ms - seconds * 1_000) * 1e6) };
}

export function milliseconds({ seconds, nanos }: protocol.Duration): number {
  return seconds * 1_000 + nanos / 1e6;
}
