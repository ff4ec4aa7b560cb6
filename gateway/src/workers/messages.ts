/** What the main thread and the threads of the workers say to each other. */

import type { MetricsFormat } from "@quorate/common";
import type { NodeSlots } from "../budget/node-limits.ts";
import type { Parcel } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";
import type { Config } from "../config/config.ts";
import type { ConfigFiles } from "../config/config-files.ts";
import type { View } from "../route/leader-source.ts";
import type { Latency } from "../stats/histogram.ts";
import type { Answered, Refused, Table } from "../stats/table.ts";
import type { OpenPort } from "../transport/ports.ts";

/** Of a shard other than home. */
export type ShardData = Pick<ThreadData, "view" | "counters" | "limits" | "slots"> & {
  readonly name: string;
};

export type ThreadData = {
  readonly shards: readonly ShardData[];
  readonly config: Config;
  readonly files: ConfigFiles;
  readonly workerId: number;
  readonly port: number;
  readonly view: View;
  readonly counters: SharedArrayBuffer;
  readonly limits: SharedArrayBuffer;
  readonly slots: NodeSlots;
  readonly mockSecret: Uint8Array;
  /** Given before it was started. */
  readonly orders: Orders;
  readonly generation: number;
  /** Sockets of the process before this one. */
  readonly ports: readonly OpenPort[];
};

export type Answer =
  | { readonly table: Table; readonly latency: Latency }
  | { readonly metrics: string }
  | Refused
  /** A cancel request has reached the server, or had no target there. */
  | { readonly cancelled: true }
  /** Which clients of another process go on here. */
  | { readonly taken: readonly boolean[] };

/** The last things that a worker does: `Worker.drain`, or `handOver` and then `relay`. */
export type Ending = "drain" | "hand-over" | "relay";

export type ToThread =
  | { readonly kind: "view"; readonly view: View; readonly slots: NodeSlots; readonly shard?: string }
  /** All of them, because some may have come or gone. */
  | { readonly kind: "shards"; readonly shards: readonly ShardData[] }
  /** Shares of servers' connections have changed. */
  | { readonly kind: "limits" }
  | { readonly kind: "config"; readonly config: Config; readonly files: ConfigFiles }
  | { readonly kind: "cancel"; readonly id: number; readonly key: Uint8Array }
  /** What this thread has passed on has been done. */
  | { readonly kind: "cancelled"; readonly id: number }
  /** Others want server connections, and the limit is reached. */
  | { readonly kind: "make-room" }
  | { readonly kind: "command"; readonly id: number; readonly words: readonly string[] }
  /** Those of the process before this one. */
  | { readonly kind: "orders"; readonly orders: Orders }
  | { readonly kind: "metrics"; readonly id: number; readonly format: MetricsFormat }
  /** What came of a command that this thread's console gave. */
  | { readonly kind: "result"; readonly id: number; readonly answer: Answered }
  | { readonly kind: Ending }
  | { readonly kind: "adopt"; readonly id: number; readonly parcel: Parcel }
  /** Which of the clients that this thread has passed on were taken. */
  | { readonly kind: "passed"; readonly id: number; readonly taken: readonly boolean[] | undefined };

export type FromThread =
  | { readonly kind: "listening"; readonly port: number; readonly ports: readonly OpenPort[] }
  | { readonly kind: "failed"; readonly reason: string }
  | { readonly kind: "cancel"; readonly id: number; readonly key: Uint8Array }
  | { readonly kind: "make-room" }
  | { readonly kind: "want-more"; readonly node: string; readonly shard?: string }
  | { readonly kind: "answer"; readonly id: number; readonly answer: Answer }
  /** A console asks for a command to be carried out by all. */
  | { readonly kind: "everywhere"; readonly id: number; readonly words: readonly string[] }
  | { readonly kind: "done"; readonly what: Ending }
  | { readonly kind: "pass"; readonly id: number; readonly parcel: Parcel }
  | {
      readonly kind: "log";
      readonly level: "info" | "warn" | "error";
      readonly fields: Record<string, unknown>;
      readonly text: string;
    };
