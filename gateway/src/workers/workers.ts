/** What a gateway process needs of its workers, whether that is one on the main thread or several on their own threads. */

import type { MetricsFormat } from "@quorate/common";
import type { Parcel, Pass } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";
import type { Config } from "../config/config.ts";
import type { ConfigFiles } from "../config/config-files.ts";
import type { Answered } from "../stats/table.ts";
import type { OpenPort } from "../transport/ports.ts";

export type Workers = {
  /** If that depends on something else than a leader. */
  serves?(): boolean;
  readonly port: number;
  readonly readPort: number | undefined;
  metrics(format: MetricsFormat): string | Promise<string>;
  reconfigure(config: Config, files: ConfigFiles): void;
  /** Shares of servers' connections have changed. */
  limitsChanged(): void;
  readonly ports: readonly OpenPort[];
  readonly orders: Orders;
  obey(orders: Orders): void;
  command(words: readonly string[]): Promise<Answered>;
  /** Of a client of this process; another one asks. */
  cancel(key: Uint8Array): Promise<unknown>;
  /** Takes clients of another process. */
  adopt(parcel: Parcel): Promise<readonly boolean[]>;
  /** The other way round; ends when no client is left, or the time is over. */
  handOver(pass: Pass): Promise<void>;
  /** After that; ends when the last client with TLS has left. */
  relay(): Promise<void>;
  drain(): Promise<void>;
  close(): void | Promise<void>;
};
