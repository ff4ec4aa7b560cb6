/** The change feeds' side of a sharded session. */
import type { Parameter, ProbeAnswer, ShardName } from "@quorate/sharding";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Clients, SessionSpec } from "../cluster/clients.ts";
import type { ShardSession } from "../shards/connections/shard-session.ts";
import type { Context, End, Handler } from "../shards/execution/context.ts";
import type { OpenFeeds, SessionFeeds } from "../shards/execution/feeds.ts";
import type { Parsed } from "../shards/routing/statements.ts";
import { handleReplication } from "./commands.ts";
import type { FeedContext } from "./context.ts";
import { markBeforeTaking, noteHandovers } from "./handovers.ts";
import { currentPosition } from "./position.ts";
import { followSlot, runSlotCall } from "./slot-calls.ts";
import { importSnapshot, withExportedSnapshot } from "./snapshot.ts";
import { WalSenders } from "./wal-senders.ts";

export const openFeeds: OpenFeeds = (session, spec, clientsOf) =>
  new FeedsOfSession(session, spec, clientsOf);

class FeedsOfSession implements SessionFeeds {
  readonly #session: () => Context;
  readonly #spec: SessionSpec;
  readonly #clientsOf: (shard: ShardName) => Clients;
  /** It is made at the first use, because most sessions never have to do with a feed. */
  #made: FeedContext | undefined;

  constructor(session: () => Context, spec: SessionSpec, clientsOf: (shard: ShardName) => Clients) {
    this.#session = session;
    this.#spec = spec;
    this.#clientsOf = clientsOf;
  }

  get #context(): FeedContext {
    const session = this.#session();
    this.#made ??= {
      ...session,
      walSenders: new WalSenders(this.#spec, session.pool, session.shardSessions, this.#clientsOf),
    };
    return this.#made;
  }

  handleReplication(usual: Handler, bytes: Buffer, request: FrontendMessage): Promise<void> {
    return handleReplication(this.#context, bytes, request, () => usual(this.#session(), bytes, request));
  }

  runSlotCall(statement: Parsed, parameters: readonly Parameter[], run: () => Promise<End>): Promise<End> {
    return runSlotCall(this.#context, statement, parameters, run);
  }

  withExportedSnapshot(statement: Parsed): Promise<string | undefined> {
    return withExportedSnapshot(this.#context, statement);
  }

  importSnapshot(name: string): Promise<void> {
    return importSnapshot(this.#context, name);
  }

  currentPosition(asker: ShardSession, name: string): Promise<string> {
    return currentPosition(this.#context, asker, name);
  }

  followSlot(asker: ShardSession, slot: string): Promise<string> {
    return followSlot(this.#context, asker, slot);
  }

  noteHandovers(taker: ShardName, shards: readonly ShardName[], answers: readonly ProbeAnswer[]): void {
    noteHandovers(this.#context, taker, shards, answers);
  }

  markBeforeTaking(taker: ShardName): Promise<unknown> {
    return markBeforeTaking(this.#context, taker);
  }

  cancel(): void {
    this.#made?.walSenders.cancel();
  }

  close(): void {
    this.#made?.walSenders.close();
  }
}
