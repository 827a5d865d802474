/**
 * The client of Windlass. It defines job types, enqueues jobs, and reads their results. It also runs in edge runtimes.
 * To run the jobs, import `windlass-queue/worker`; for tests, import `windlass-queue/testing`.
 *
 * | to | start at |
 * |---|---|
 * | connect | {@link Windlass}, {@link WindlassOptions} |
 * | define and enqueue jobs | {@link Windlass.define}, {@link JobType}, {@link JobOptions} |
 * | wait for a job, follow it, change it or cancel it | {@link JobHandle} |
 * | write a handler | {@link JobType.handle}, {@link JobContext}, {@link Retry}, {@link Dead}, {@link Snooze} |
 * | save progress and wait for signals | {@link StepMethods}, {@link FlowMethods} |
 * | send signals | {@link defineSignal}, {@link JobHandle.signal}, {@link JobType.byKey} |
 * | run code when a job fails | {@link JobType.onFailure} |
 * | run a graph or a batch of jobs | {@link Workflow}, {@link WorkflowHandle} |
 * | publish and read messages | {@link Windlass.publish}, {@link Windlass.subscribe}, {@link Stream} |
 * | declare schedules and limits | {@link Windlass.schedule}, {@link Windlass.limit}, {@link Windlass.apply} |
 * | handle errors | {@link WindlassError}, {@link SchemaError} |
 *
 * Only `Windlass`, `defineSignal` and the errors are exported as values. The other classes are exported as types, and
 * methods return their instances. Times are a {@link Duration}, and sizes a {@link Size}.
 *
 * The examples of this reference import the following file:
 *
 * ```ts
 * // jobs.ts: the web application and the worker both import this file
 * import { Windlass } from "windlass-queue";
 * import { z } from "zod";
 *
 * export const jobs = new Windlass({ name: "shop" });
 * export const sendReceipt = jobs.define("send_receipt", {
 *   payload: z.object({ order: z.number() }),
 *   result: z.object({ id: z.string() }),
 *   queue: "mail",
 *   maxAttempts: 8,
 * });
 * ```
 *
 * @module windlass-queue
 */

// This entry must work with only `fetch` and Web Crypto, and so must not import anything of Node.

export type { LengthOptions, LimitOptions, RetentionOptions, ScheduleOptions } from "./declarations/declarations.js";
export type { Duration } from "./common/duration.js";
export {
  ChildFailed,
  JobFailed,
  PartlyEnqueued,
  QueueFull,
  ResultGone,
  StoreFull,
  TimeoutError,
  Unreachable,
  WindlassError,
  WorkflowFailed,
} from "./common/errors.js";
export type { EventOffset, FollowOptions, JobEvent, JobProgress } from "./client/events.js";
export type { Fetch } from "./transport/fetch-transport.js";
export type {
  JobAttempt,
  JobChanges,
  JobHandle,
  JobState,
  JobStatus,
  JobStep,
  ResultOptions,
} from "./client/handle.js";
export type {
  Handler,
  HandlerOptions,
  HookContext,
  HookOptions,
  Job,
  JobContext,
  ManyOptions,
  SingleOptions,
} from "./client/handler.js";
export type { EndedJob } from "./client/failure-hooks.js";
export type { KeyedJob } from "./client/keyed-job.js";
export type { ScheduleStatus } from "./client/schedules.js";
export { defineSignal, type SendOptions, type SignalOptions, type SignalType } from "./client/signals.js";
export type { BudgetWait, ChildrenWait, SignalWait, StepRetryWait, Wait, WaitingFor } from "./client/waiting.js";
export type { JobRequest, MessageRequest } from "./client/draft.js";
export type { JobType, Subscription } from "./client/job-type.js";
export type { JsonOptions } from "./common/json.js";
export type { Logger } from "./common/log.js";
export type { JobDefaults, JobOptions, MessageOptions, RequestOptions, Unique } from "./client/options.js";
export type { OutboxRow, Transaction, TransactionOption } from "./client/outbox.js";
export { Dead, Retry, RunEnded, Snooze, StepFailed, Throttle, ValueNotSaved } from "./common/outcomes.js";
export type { EnqueueOutcome, OutgoingJob, Published, PublishedMany } from "./client/producer.js";
export { type Schema, SchemaError } from "./common/schema.js";
export type { Amounts, Budget, BudgetOptions, Cost, Rates, UsedAmounts } from "./client/budget.js";
export type { Erasure } from "./client/erasure.js";
export type { JobQuery, ListedJob } from "./client/search.js";
export type { Sentry } from "./telemetry/sentry.js";
export type { Size } from "./common/size.js";
export type { OpenTelemetry } from "./telemetry/spans.js";
export type {
  Delivered,
  FirstSignal,
  FlowMethods,
  RunAllOptions,
  StepMethods,
  StepOptions,
  Stored,
  TryStepOptions,
  WaitOptions,
} from "./client/steps.js";
export type { StreamMessage } from "./streams/stream-reader.js";
export type {
  Stream,
  StreamConsumer,
  StreamReadOptions,
  StreamSettings,
  StreamStart,
  StreamStatus,
  StreamSubscribeOptions,
} from "./streams/stream.js";
export { type DefineOptions, type SubscribeOptions, Windlass, type WindlassOptions } from "./client/windlass.js";
export type { JobSource } from "./workflow/additions.js";
export type { NodeOptions, Workflow, WorkflowOptions } from "./workflow/builder.js";
export type { NodeStatus, WorkflowHandle, WorkflowState, WorkflowStatus } from "./workflow/handle.js";
export type {
  BatchCounts,
  BatchNode,
  DeadJob,
  Dependency,
  Inputs,
  JobNode,
  WorkflowFailure,
  WorkflowNode,
} from "./workflow/nodes.js";
