/** Converts the values of headers between programs and the protocol. */

import type * as protocol from "./generated/protocol";
import { date, timestamp } from "./time";
import type { Draft } from "./wire";

/**
 * Value of a header. An integer is received as a `number`, or as a `bigint` if it has more than 53
 * bits. `null` is a header without a value.
 */
export type HeaderValue =
  | string
  | Uint8Array
  | number
  | bigint
  | boolean
  | Date
  | null
  | readonly HeaderValue[]
  | { readonly [name: string]: HeaderValue };

/** Headers in order. In a list of pairs, a name may occur several times. */
export type Headers =
  Readonly<Record<string, HeaderValue>> | Iterable<readonly [string, HeaderValue]>;

export function pairsOf(headers: Headers): (readonly [string, HeaderValue])[] {
  return Symbol.iterator in headers ? [...headers] : Object.entries(headers);
}

export function headersToWire(headers: Headers): Draft<protocol.Header>[] {
  return pairsOf(headers).map(([name, value]) => ({ name, ...toWire(value, name) }));
}

export function headerFromWire(header: protocol.Header): readonly [string, HeaderValue] {
  return [header.name, fromWire(header)];
}

/** Converts a value for the protocol. `header` is the name for error messages. */
function toWire(value: HeaderValue, header: string): Draft<protocol.Header> {
  switch (typeof value) {
    case "string":
      return { text: value };
    case "boolean":
      return { boolean: value };
    case "bigint":
      return { integer: value };
    case "number":
      return Number.isSafeInteger(value) ? { integer: BigInt(value) } : { decimal: value };
    default:
  }
  if (value === null) {
    return {};
  }
  if (value instanceof Uint8Array) {
    return { binary: value };
  }
  if (value instanceof Date) {
    return { time: timestamp(value) };
  }
  if (isList(value)) {
    return { list: { entries: value.map((inner) => toWire(inner, header)) } };
  }
  if (isTable(value)) {
    const entries = Object.entries(value).map(([name, inner]) => ({
      name,
      ...toWire(inner, header),
    }));
    return { table: { entries } };
  }
  const known = "text, bytes, numbers, booleans, dates, null, and lists and objects of them";
  throw new TypeError(`header ${JSON.stringify(header)}: ${known} are possible`);
}

function isList(value: unknown): value is readonly HeaderValue[] {
  return Array.isArray(value);
}

/**
 * Whether a value is a plain object. Instances of classes, such as `Map`, would lose their content.
 */
function isTable(value: unknown): boolean {
  if (typeof value !== "object") {
    return false;
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

function fromWire(header: protocol.Header): HeaderValue {
  const { text, binary, integer, decimal, boolean, time, list, table } = header;
  if (integer !== undefined) {
    const short = Number(integer);
    return Number.isSafeInteger(short) ? short : integer;
  }
  if (list !== undefined) {
    return list.entries.map(fromWire);
  }
  if (table !== undefined) {
    return Object.fromEntries(table.entries.map(headerFromWire));
  }
  return text ?? binary ?? decimal ?? boolean ?? (time && date(time)) ?? null;
}
