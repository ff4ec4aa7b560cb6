/** What a node tells of the inside of its PostgreSQL, for `sessions`, `locks`, `tables`, `vacuum` and `doctor`. */
import { z } from "zod";
import { gatewayOperations } from "./gateway-questions.ts";

const text = z.string();
const number = z.number();

const backend = z.object({
  pid: number,
  /** When the process started, and when its transaction or its idleness began. These only identify them. */
  started: text,
  since: text,
  /** The same for its statement. PEER(0.4): Such a node doesn't report it. */
  stateSince: text.optional(),
  /** PostgreSQL's `backend_type`. */
  type: text,
  /** A session of Quorate's own programs. */
  isOwn: z.boolean(),
  user: text.nullable(),
  database: text.nullable(),
  application: text,
  address: text.nullable(),
  state: text.nullable(),
  waitEvent: text.nullable(),
  /** Without constants. */
  query: text,
  stateMs: number,
  transactionMs: number.nullable(),
  connectedMs: number,
  /** The age of the oldest transaction whose rows it keeps from being vacuumed. */
  xidAge: number.nullable(),
  preventsWraparound: z.boolean(),
});

const lock = z.object({
  /** The same for all locks on one object. */
  tag: text,
  type: text,
  mode: text,
  granted: z.boolean(),
  waitMs: number,
  /** Its owner is a process, or else the prepared transaction `gid`. */
  pid: number.nullable(),
  gid: text.nullable(),
  database: text.nullable(),
  relation: text.nullable(),
});

const server = z.object({
  inRecovery: z.boolean(),
  sendsFeedback: z.boolean(),
  maxConnections: number,
  backends: z.array(backend),
  /** Those on objects that somebody waits for, and a leader's exclusive locks on tables, which followers replay. */
  locks: z.array(lock),
  prepared: z.array(
    z.object({ gid: text, user: text.nullable(), database: text, ageMs: number, xidAge: number }),
  ),
  slots: z.array(z.object({ name: text, xidAge: number, catalogsOnly: z.boolean() })),
  vacuums: z.array(
    z.object({ database: text, relation: text, phase: text, scanned: number, runningMs: number }),
  ),
  databases: z.array(z.object({ name: text, xidAge: number, multixactAge: number })),
});

/** A table, or an index if it has a `table`. */
const relation = z.object({
  name: text,
  table: text.nullable(),
  /** Of a table, this includes its indexes and TOAST. */
  bytes: number,
  indexBytes: number,
  /** Its size at the database's `earlierMs`. */
  earlierBytes: number.nullable(),
  bloatBytes: number.nullable(),
  /** Sequential scans of a table, or scans of an index. */
  scans: number,
  liveRows: number,
  deadRows: number,
  writes: number,
  vacuumedAgoMs: number.nullable(),
  xidAge: number,
  /** Words among `autovacuum_off`, `constraint` and `invalid`. */
  flags: z.array(text),
});

const database = z.object({
  name: text,
  /** Why `relations` is empty or incomplete. */
  problem: text.nullable(),
  countedSince: text.nullable(),
  /** How long ago the earlier sizes were taken. */
  earlierMs: number.nullable(),
  relations: z.array(relation),
});

export type BackendReport = z.infer<typeof backend>;
export type LockReport = z.infer<typeof lock>;
export type ServerReport = z.infer<typeof server>;
export type RelationReport = z.infer<typeof relation>;
export type DatabaseReport = z.infer<typeof database>;

/** A node begins no further database after this time. */
export const relationsMs = 20_000;

export const inspectionOperations = {
  /** Without `server`, the node is suspended or has a `problem`. */
  activity: [
    z.object({}),
    z.object({
      server: server.nullable(),
      problem: text.nullable(),
      gateways: gatewayOperations.gateways[1],
    }),
  ],
  relations: [z.object({ database: text.optional() }), z.array(database)],
  /** Returns false if the session isn't there any more, or has gone on to other work. `about` is for the log. */
  signalSession: [
    z.object({
      action: z.enum(["cancel", "end"]),
      about: z.record(text, text.nullable()),
      at: z.union([
        z.object({ gateway: text, id: text }),
        z.object({ pid: z.int(), started: text, since: text.nullable(), stateSince: text.optional() }),
      ]),
    }),
    z.boolean(),
  ],
  /**
   * Ends those of the sessions that have been in one of the `states` for `forMs`, and returns their ids. The states have
   * the names that a gateway gives them. `filter` is for the log.
   */
  endSessions: [
    z.object({
      filter: z.record(text, text),
      states: z.array(z.enum(["waiting", "active", "idle", "idle in transaction"])),
      forMs: z.int().nonnegative(),
      at: z.union([
        z.object({ gateway: text, ids: z.array(text) }),
        z.object({ processes: z.array(z.object({ id: text, pid: z.int(), started: text })) }),
      ]),
    }),
    z.array(text),
  ],
} as const;
