/** Removes a message that a queue has not delivered yet. */

import { wrong } from "./arguments";
import type { Connection } from "./connection";
import { MillraceError } from "./errors";
import * as protocol from "./generated/protocol";
import type { Receipt } from "./message";
import type { Method } from "./route";

const CANCEL: Method<protocol.CancelRequest, protocol.CancelResponse> = {
  path: "/millrace.v1.Queues/Cancel",
  write: protocol.writeCancelRequest,
  read: protocol.readCancelResponse,
};

const OF_TOPIC = Symbol("of a topic");

/** Marks the receipt of a topic or exchange. Comparisons and JSON do not see the mark. */
export function ofTopic(receipt: Receipt): Receipt {
  return Object.defineProperty(receipt, OF_TOPIC, { value: true });
}

/** Returns whether the message was removed, and fails if that is not known. */
export async function cancel(
  connection: Connection,
  address: string,
  message: Receipt | bigint,
  timeout: number,
): Promise<boolean> {
  const request = { address, offsets: [offsetOf(message)] };
  const repeated: MillraceError[] = [];
  const undecided = (): MillraceError | undefined =>
    repeated.find(({ applied }) => applied !== "no");
  const { missed } = await connection
    .call(CANCEL, request, timeout, undefined, (error) => repeated.push(error))
    .catch((cause: unknown) => {
      if (cause instanceof MillraceError && undecided() !== undefined) {
        const { reason, retryAfter, metadata } = cause;
        const options = { applied: "unknown", retryAfter, metadata } as const;
        throw new MillraceError(reason, cause.message, options);
      }
      throw cause;
    });
  const cause = undecided();
  if (missed.length > 0 && cause !== undefined) {
    const text =
      "the message is not waiting any more; an attempt without a reply may have removed it";
    throw new MillraceError(cause.reason, text, { applied: "unknown", cause });
  }
  return missed.length === 0;
}

function offsetOf(message: unknown): bigint {
  let offset = message;
  if (typeof message === "object" && message !== null && "partition" in message) {
    if (OF_TOPIC in message || message.partition !== 0) {
      throw new TypeError(
        "the receipt is from a topic: only messages published to a queue can be cancelled",
      );
    }
    offset = (message as Receipt).offset;
    if (offset === undefined) {
      throw new TypeError(
        "the receipt has no offset: the queue acknowledges messages before they are on disk",
      );
    }
  }
  if (typeof offset !== "bigint" || BigInt.asUintN(64, offset) !== offset) {
    throw wrong("offset", offset, "a receipt, or its offset as a bigint");
  }
  return offset;
}
