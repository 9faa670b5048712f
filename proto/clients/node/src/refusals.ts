/** Collects the messages of a publisher that were not stored, until `flush` reports them. */

import { type MillraceError, PublishError, type Refusal } from "./errors";
import * as protocol from "./generated/protocol";
import { type Fields, Message } from "./message";
import { Reader, decode } from "./wire";

const KEPT_MAX = 1_000_000;
const BYTES_MAX = 16 << 20;

export class Refusals {
  count = 0;
  #kept: Refusal[] = [];
  #bytes = 0;

  add(index: number, record: Buffer, error: MillraceError): void {
    this.count += 1;
    if (this.count <= KEPT_MAX) {
      const message = this.#bytes < BYTES_MAX ? restore(record) : undefined;
      this.#bytes += record.length;
      this.#kept.push({ index, error, message });
    }
  }

  /** Throws the refusals so far, if there are any, and begins anew. */
  report(): void {
    const { count } = this;
    const refused = this.#kept.sort((one, other) => one.index - other.index);
    this.#kept = [];
    this.count = this.#bytes = 0;
    if (count > 0) {
      throw new PublishError(refused, count);
    }
  }
}

/** Decodes a record, because the program may have reused its payload since `send`. */
function restore(record: Buffer): Refusal["message"] {
  // The copy does not keep the other records of its chunk in memory.
  const wire = decode(protocol.readMessage, Buffer.from(new Reader(record).blob()));
  const message: Fields & Pick<Message, "payload" | "hasPayload"> = new Message(wire);
  const { payload, hasPayload, ...fields } = message;
  return {
    payload: hasPayload ? payload : null,
    fields: { ...fields, key: wire.binaryKey ?? wire.key, dedupId: wire.dedupId },
  };
}
