/** The client for Millrace, a message broker for Kubernetes. */

export { Client } from "./client";
export type {
  ClientOptions,
  ConsumeOptions,
  Health,
  PublisherOptions,
  ReadOptions,
  RequestOptions,
} from "./client";
export { Commit } from "./commit";
export type { Committed } from "./commit";
export { Delivery } from "./delivery";
export { MillraceError, PublishError, Reject, Retry } from "./errors";
export type { Applied, Refusal } from "./errors";
export type { GroupHandler, GroupOptions } from "./group";
export type { Logger } from "./log";
export type { Taking } from "./mailbox";
export { Event, Message } from "./message";
export type { HeaderValue, Headers } from "./headers";
export type { Death, Fields, Origin, Payload, Receipt } from "./message";
export { Publisher } from "./publisher";
export type { Position } from "./reader";
export type { SendSpan, Tracing } from "./tracing";
export type { BatchHandler, BatchOptions, Handler, WorkOptions } from "./worker";
