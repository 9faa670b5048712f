/** Tells a handler that has run to its end from one that only seems to have. */

import { inspect, types } from "node:util";

import { wrong } from "./arguments";

/** Refuses what cannot be a handler, before it is given a message. */
export function checkHandler(handler: unknown): void {
  if (typeof handler !== "function") {
    throw wrong("handler", handler, "a function");
  }
  if (types.isGeneratorFunction(handler)) {
    throw wrong("handler", handler, "a plain or async function; a generator would never run");
  }
}

/** Throws if a handler has returned its work instead of doing it. */
export function checkResult(result: unknown): void {
  if (typeof result === "object" && types.isGeneratorObject(result)) {
    throw new TypeError("the handler returned a generator, which nobody runs");
  }
}

export function uncommitted(): Error {
  return new Error("the handler returned, but its commit has not succeeded");
}

/** The text of whatever a handler has thrown. */
export function describe(thrown: unknown): string {
  try {
    return String(thrown);
  } catch {
    return inspect(thrown, { customInspect: false });
  }
}
