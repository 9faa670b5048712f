/**
 * Keeps a request from workers once nobody waits for it. The time to live alone would not do that,
 * because it counts from when a broker stores the request.
 */

import type { Delivery } from "./delivery";
import { type Headers, pairsOf } from "./headers";
import type { Fields } from "./message";

/** The header with the Unix time in milliseconds at which the caller gives up, by its own clock. */
const DEADLINE = "millrace-deadline";
/** How much later than usual a request may be stored without losing time. */
const SLACK_MS = 1_000;
const HEADERS_MAX = 64;
/** A baseline that no request confirms is replaced, because the caller's clock may have been set. */
const BASELINE_MS = 60_000;
const CALLERS_MAX = 10_000;

/** Returns the fields with a deadline after this time, unless they have a time to live. */
export function withDeadline(fields: Fields, leftMs: number): Fields {
  const given: unknown = fields.headers ?? [];
  // `toWire` names headers that are no object.
  if (fields.ttl !== undefined || typeof given !== "object") {
    return fields;
  }
  const ttl = Math.max(Math.round(leftMs), 1);
  const headers = pairsOf(given as Headers).filter(([name]) => name !== DEADLINE);
  if (headers.length < HEADERS_MAX) {
    headers.push([DEADLINE, Date.now() + ttl]);
  }
  return { ...fields, ttl, headers };
}

/**
 * For each reply inbox, the least time by which the time to live of a request has outlasted its
 * deadline. That is the difference between the clocks of the caller and the broker, so any excess is
 * a delay before storing.
 */
export class Baselines {
  readonly #known = new Map<string, { excess: number; confirmedAt: number }>();

  /** Time until the caller of a request has certainly given up; infinite if that is not known. */
  msLeft(request: Delivery, timeLeftMs: number): number {
    const { replyTo, ttl, death, enqueuedAt } = request;
    const deadline = replyTo === "" ? undefined : request.header(DEADLINE);
    if (typeof deadline !== "number" || ttl === undefined || death !== undefined) {
      return Infinity;
    }
    const [excess, now] = [enqueuedAt.getTime() + ttl - deadline, performance.now()];
    const known = this.#known.get(replyTo);
    const isValid = known !== undefined && now - known.confirmedAt <= BASELINE_MS;
    const least = isValid ? Math.min(known.excess, excess) : excess;
    if (excess - least <= SLACK_MS) {
      if (known === undefined && this.#known.size >= CALLERS_MAX) {
        this.#known.clear();
      }
      this.#known.set(replyTo, { excess: least, confirmedAt: now });
    }
    return timeLeftMs - (excess - least) + SLACK_MS;
  }
}
