export { open, type OpenOptions, type Replicated, type Status } from "./database.js";
export { HighwaterError, loadablePath, type Connection, type DriverName, type Statement } from "./driver.js";
export { Queue, type Message, type SendOptions, type WorkOptions } from "./queue.js";
export { QueueError, type QueueOptions } from "./transport.js";
