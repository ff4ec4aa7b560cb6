/** Where a pool's connections go to: a node in a term. */
import type { ConnectOptions } from "../transport/transport.ts";

export type Endpoint = {
  readonly node: string;
  readonly term: number;
  readonly host: string;
  readonly port: number;
  /** Why this gateway must not use the node: its release is too old. */
  readonly refusal?: string;
  /** Only for the old server of an import, which is no node of the cluster. */
  readonly foreign?: {
    /** What the database is called there. Undefined: all databases have our names. */
    readonly database: string | undefined;
    readonly tls: ConnectOptions["tls"];
    /** By the ids that types have there. */
    readonly ourTypeIds: ReadonlyMap<number, number>;
  };
};

export const sameEndpoint = (a: Endpoint | undefined, b: Endpoint | undefined): boolean =>
  a === b ||
  (a !== undefined &&
    b !== undefined &&
    a.node === b.node &&
    a.term === b.term &&
    a.host === b.host &&
    a.port === b.port &&
    a.refusal === b.refusal);
