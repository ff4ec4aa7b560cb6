/** How change feeds (feed/) attach to a sharded session, which knows nothing else about them. */
import type { Parameter, ProbeAnswer, ShardName } from "@quorate/sharding";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Clients, SessionSpec } from "../../cluster/clients.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Parsed } from "../routing/statements.ts";
import type { Context, End, Handler } from "./context.ts";

export interface SessionFeeds {
  /** Takes a message of a replication connection. `usual` gets it unless it is a replication command. */
  handleReplication(usual: Handler, bytes: Buffer, request: FrontendMessage): Promise<void>;
  /** Wraps a statement that creates, drops or advances a slot, so that the other shards follow. `run` runs it at home. */
  runSlotCall(statement: Parsed, parameters: readonly Parameter[], run: () => Promise<End>): Promise<End>;
  /** Returns the text to run in the place of one that calls pg_export_snapshot(), or undefined to run it unchanged. */
  withExportedSnapshot(statement: Parsed): Promise<string | undefined>;
  /** Carries out SET TRANSACTION SNAPSHOT on all shards. */
  importSnapshot(name: string): Promise<void>;
  /** Answers a shard on which the client has called pg_current_wal_lsn(), or the similar function `name`. */
  currentPosition(asker: ShardSession, name: string): Promise<string>;
  /** Answers home, which has just created this slot, or has dropped one if the name is empty. */
  followSlot(asker: ShardSession, slot: string): Promise<string>;
  /** `taker` takes unique values that this transaction has freed on other shards, and feeds must keep that order. */
  noteHandovers(taker: ShardName, shards: readonly ShardName[], answers: readonly ProbeAnswer[]): void;
  /** Keeps the same order for values that earlier transactions have freed. */
  markBeforeTaking(taker: ShardName): Promise<unknown>;
  cancel(): void;
  close(): void;
}

/** `context` is a function because the session's context contains the result. */
export type OpenFeeds = (
  context: () => Context,
  spec: SessionSpec,
  clientsOf: (shard: ShardName) => Clients,
) => SessionFeeds;
