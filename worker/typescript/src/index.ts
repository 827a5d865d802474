// The main entry. It must work with only `fetch` and Web Crypto, and so must not import anything of Node.

export type { LengthOptions, LimitOptions, RetentionOptions, ScheduleOptions } from "./declarations.js";
export type { Duration } from "./duration.js";
export { JobFailed, PartlyEnqueued, QueueFull, ResultGone, StoreFull, TimeoutError, Unreachable, WindlassError, WorkflowFailed } from "./errors.js";
export type { Fetch } from "./fetch-transport.js";
export type { JobChanges, JobHandle, JobState, JobStatus, ResultOptions } from "./handle.js";
export type { Handler, HandlerOptions, Job, JobContext, ManyOptions } from "./handler.js";
export type { JobRequest, JobType, MessageRequest, Subscription } from "./job-type.js";
export type { JsonOptions } from "./json.js";
export type { Logger } from "./log.js";
export type { JobDefaults, JobOptions, MessageOptions, Unique } from "./options.js";
export type { OutboxRow, Transaction, TransactionOption } from "./outbox.js";
export { Dead, Retry, Snooze, StepFailed, Throttle } from "./outcomes.js";
export type { EnqueueOutcome, OutgoingJob, Published, PublishedMany } from "./producer.js";
export { type Schema, SchemaError } from "./schema.js";
export type { JobQuery, ListedJob } from "./search.js";
export type { Sentry } from "./sentry.js";
export type { Size } from "./size.js";
export type { OpenTelemetry } from "./spans.js";
export type { Delivered, FirstSignal, FlowMethods, StepMethods, Stored, TryStepOptions, WaitOptions } from "./steps.js";
export type { StreamMessage } from "./stream-reader.js";
export type { Stream, StreamConsumer, StreamReadOptions, StreamSettings, StreamStart, StreamStatus, StreamSubscribeOptions } from "./stream.js";
export { type DefineOptions, type SubscribeOptions, Windlass, type WindlassOptions } from "./windlass.js";
export type { JobSource } from "./workflow/additions.js";
export type { NodeOptions, Workflow, WorkflowOptions } from "./workflow/builder.js";
export type { NodeStatus, WorkflowHandle, WorkflowState, WorkflowStatus } from "./workflow/handle.js";
export type { BatchCounts, BatchNode, DeadJob, Dependency, Inputs, JobNode, WorkflowFailure, WorkflowNode } from "./workflow/nodes.js";
