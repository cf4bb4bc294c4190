export { open, type OpenOptions, type OutboxStatus, type Replicated, type Status } from "./database.js";
export { HighwaterError, loadablePath, type Connection, type DriverName, type Statement } from "./driver.js";
export type { ReceiveOptions } from "./leases.js";
export { PermanentFailure, RetryAfter } from "./messages.js";
export type { LeasedMessage, Message, NewMessage, SendOptions, Settlement } from "./messages.js";
export { Queue } from "./queue.js";
export type { Description, NewSchedule, RedriveOptions, Schedule, Settings, Stats, Task } from "./queue.js";
export type { Handler, Job, WorkOptions } from "./queue-worker.js";
export { QueueError, type QueueOptions } from "./transport.js";
