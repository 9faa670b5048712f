/** Checks whether all brokers of the cluster support a field. Older ones ignore unknown fields. */

import { Backoff } from "./backoff";
import type { Connection } from "./connection";
import { MillraceError, isTransient } from "./errors";
import * as protocol from "./generated/protocol";
import type { Method } from "./route";
import type { Draft } from "./wire";

/** The lowest feature level at which brokers support all fields of a message. */
export const MESSAGES_LEVEL = 3;
/** The lowest feature level with consumer groups. */
export const GROUPS_LEVEL = 4;
/** The lowest feature level at which consumers can have a selector, and can void their credit. */
export const SESSIONS_LEVEL = 5;
/** Time limit for each question that no caller waits for. */
export const LEVEL_MS = 5_000;

const METADATA: Method<protocol.RoutingRequest, protocol.RoutingState> = {
  path: "/millrace.v1.Routing/Metadata",
  write: protocol.writeRoutingRequest,
  read: protocol.readRoutingState,
};

const NEWER = [
  "binaryKey",
  "noPayload",
  "contentEncoding",
  "type",
  "appId",
  "userId",
  "priority",
  "ttl",
  "deliverAt",
  "producedAt",
  "origin",
] as const;

/** Returns the name of a field that is set and needs the level, if there is one. */
export function newerField(message: Draft<protocol.Message>): string | undefined {
  return NEWER.find((field) => {
    const value = message[field];
    return value !== undefined && value !== false && value !== "";
  });
}

/** Returns whether the cluster supports all fields of a message. */
export function knowsNewFields(connection: Connection, timeout: number): Promise<boolean> {
  return hasLevel(connection, MESSAGES_LEVEL, timeout);
}

export async function hasLevel(
  connection: Connection,
  least: number,
  timeout: number,
): Promise<boolean> {
  const end = performance.now() + timeout;
  const backoff = new Backoff();
  for (;;) {
    let level: number | undefined;
    try {
      ({ featureLevel: level } = await connection.call(METADATA, {}, end - performance.now()));
    } catch (error) {
      if (!(error instanceof MillraceError && error.reason === "UNIMPLEMENTED")) {
        throw error;
      }
    }
    connection.noteLevel(level ?? 0);
    if (level !== 0) {
      return level !== undefined && level >= least;
    }
    const delay = backoff.delay();
    if (performance.now() + delay >= end) {
      const text = "not every node has said yet what it can do";
      throw new MillraceError("SHARD_UNAVAILABLE", text);
    }
    await new Promise((resolve) => setTimeout(resolve, delay));
  }
}

/** Waits for a broker as long as `isWanted` says. Throws if the cluster is below a level. */
export async function awaitLevel(
  connection: Connection,
  least: number,
  field: string,
  isWanted: () => boolean,
): Promise<void> {
  const backoff = new Backoff();
  while (isWanted()) {
    try {
      if (!(await hasLevel(connection, least, LEVEL_MS))) {
        throw tooOld(field, least);
      }
      return;
    } catch (failure) {
      const error = failure as MillraceError;
      if (!isTransient(error) && !error.retryable && error.reason !== "DEADLINE_EXCEEDED") {
        throw error;
      }
      await connection.pause(undefined, backoff.delay(error.retryAfter));
    }
  }
}

export function tooOld(field: string, level = MESSAGES_LEVEL): MillraceError {
  const text = `${field} needs feature level ${level}, and the cluster is older`;
  return new MillraceError("INVALID_ARGUMENT", text, {
    metadata: { field, feature_level: String(level) },
  });
}
