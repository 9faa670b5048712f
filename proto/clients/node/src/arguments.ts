/** Checks what programs pass in, since JavaScript does not. Each error names the argument. */

import { inspect } from "node:util";

/** Ten thousand years, the longest duration of the protocol. */
const SPAN_MS_MAX = 315_576_000_000_000;

export function wrong(name: string, value: unknown, wanted: string): TypeError {
  const shown = inspect(value, { depth: 0, maxStringLength: 40, maxArrayLength: 4 });
  return new TypeError(`${name} ${shown}: ${wanted}`);
}

/** A number, also as a text such as those of environment variables; otherwise NaN. */
export function numeric(value: unknown): number {
  if (typeof value === "string" && value.trim() !== "") {
    return Number(value);
  }
  return typeof value === "number" ? value : NaN;
}

/** An optional duration in milliseconds. */
export function span(name: string, value: unknown): number | undefined {
  if (value === undefined || value === null) {
    return undefined;
  }
  const ms = numeric(value);
  if (!(Math.abs(ms) <= SPAN_MS_MAX)) {
    throw wrong(name, value, "a number of milliseconds");
  }
  return ms;
}

export function moment(name: string, value: unknown): Date {
  if (!(value instanceof Date) || Number.isNaN(value.getTime())) {
    throw wrong(name, value, "a valid Date");
  }
  return value;
}

export function text(name: string, value: unknown): string {
  if (typeof value !== "string") {
    throw wrong(name, value, "a string");
  }
  return value;
}
