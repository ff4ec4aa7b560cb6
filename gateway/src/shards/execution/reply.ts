/** Sends one statement to shards, and gives the client what it is owed of their answers, each part once. */

import { setImmediate as nextTurn } from "node:timers/promises";
import type { ShardName } from "@quorate/sharding";
import { commandComplete, query, syncBytes } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import {
  bind,
  bindComplete,
  describe,
  execute,
  noData,
  parse,
  tagOf,
  unsupported,
} from "../connections/messages.ts";
import type { Answer, Hear, ShardSession } from "../connections/shard-session.ts";
import type { Context, End, Work } from "./context.ts";
import { withShardCalls } from "./explained-calls.ts";

/** What a shard gets in the place of the client's own statement. */
export type Instead = { readonly text: string; readonly types?: Buffer; readonly values?: Buffer };

/** Tells a shard that the gateway has made this text, so that current_query() there asks for the client's. */
export const asPart = (text: string): string => `${text}\n/* quorate: a part */`;

const longestCopied = 1024 * 1024;

/**
 * Others are served in between. Only the last part has a Sync, so an earlier answer means that the shard session is
 * over.
 */
async function requestInParts(
  shardSession: ShardSession,
  [first, ...rest]: readonly Buffer[],
  hear: Hear,
): Promise<Answer> {
  const answer = shardSession.request(first as Buffer, { hear });
  answer.catch(() => {}); // it is awaited below
  for (const part of rest) {
    for (let at = 0; at < part.length && shardSession.works; at += longestCopied) {
      await shardSession.feed(part.subarray(at, at + longestCopied));
      await nextTurn();
    }
  }
  return answer;
}

/** The client's own message, for one shard. The client gets all but the end of the answer. */
export async function passOn(
  context: Pick<Context, "client" | "shardSessions" | "transactions" | "checkCancel">,
  shardSession: ShardSession,
  bytes: Buffer,
): Promise<End> {
  const { client, shardSessions } = context;
  context.checkCancel();
  const hear = (each: Buffer) => void (each[0] !== be.parameterStatus && client.send(each));
  const { end, error } = await shardSession.request(
    bytes[0] === fe.functionCall ? bytes : Buffer.concat([bytes, syncBytes]),
    { hear },
  );
  shardSessions.used(shardSession);
  context.transactions.current?.ranOn(shardSession);
  if (error !== undefined) {
    throw error;
  }
  return end;
}

export class Reply {
  readonly context: Context;
  readonly work: Work;
  #rowsFrom: ShardName | undefined;
  #owesBind: boolean;
  #owesDescription: boolean;
  #rows = 0;
  /** Of an EXPLAIN: the calls between shards that earlier attempts have made. */
  readonly #callsBefore: number | undefined;

  constructor(context: Context, work: Work) {
    this.context = context;
    this.work = work;
    this.#owesBind = work.binding?.binds ?? false;
    this.#owesDescription = work.binding?.describes ?? true;
    this.#callsBefore = "ExplainStmt" in work.statement.node ? context.meter.shardCalls : undefined;
  }

  /** Of a statement in pieces: the last shard that has sent rows, or else the gatherer. */
  get rowsFrom(): ShardName | undefined {
    return this.#rowsFrom;
  }

  setRowsFrom(shard: ShardName | undefined): void {
    this.#rowsFrom = shard;
  }

  /** `own`: as the client's own portal, which may be read in parts. Else it runs to its end. */
  request(own: boolean, instead?: Instead): Buffer {
    const { binding, text } = this.work;
    if (binding === undefined) {
      return query(instead?.text ?? text);
    }
    const portal = own ? binding.portal : "";
    const limit = own ? binding.limit : 0;
    return Buffer.concat([
      parse(instead?.text ?? text, instead?.types ?? binding.prepared.types),
      bind(portal, instead?.values ?? binding.values),
      ...(binding.describes ? [describe("P", portal)] : []),
      ...(limit === undefined ? [] : [execute(portal, limit)]),
      syncBytes,
    ]);
  }

  /** `request(true)`, without copies of large parameters. */
  inParts(instead?: Instead): Buffer | readonly Buffer[] {
    const { binding, text } = this.work;
    const isWhole = instead !== undefined || this.context.transactions.isInCall;
    if (binding === undefined || isWhole || binding.values.length <= longestCopied) {
      return this.request(true, instead);
    }
    const { portal, limit, values } = binding;
    const head = bind(portal, Buffer.alloc(0));
    head.writeInt32BE(head.length - 1 + values.length, 1);
    return [
      Buffer.concat([parse(text, binding.prepared.types), head]),
      values,
      Buffer.concat([
        ...(binding.describes ? [describe("P", portal)] : []),
        ...(limit === undefined ? [] : [execute(portal, limit)]),
        syncBytes,
      ]),
    ];
  }

  /** Throws the shard's error. */
  async run(
    shardSession: ShardSession,
    bytes: Buffer | readonly Buffer[],
    hear: Hear = (message) => this.hear(message),
  ): Promise<End> {
    this.context.checkCancel();
    const { end, error } = await (Buffer.isBuffer(bytes)
      ? shardSession.request(bytes, { hear })
      : requestInParts(shardSession, bytes, hear));
    // Only a server names its routine. A shard session that got none still reports the settings of its last use.
    if (
      error === undefined ||
      error.field("R") !== undefined ||
      shardSession.session.branch.server !== undefined
    ) {
      this.context.shardSessions.used(shardSession);
    }
    this.context.transactions.current?.ranOn(shardSession);
    if (error !== undefined) {
      throw error;
    }
    return end;
  }

  hear(message: Buffer): void {
    const { client } = this.context;
    switch (message[0]) {
      case be.parseComplete:
      case be.parameterStatus: // the session tells them before ReadyForQuery
        return;
      case be.bindComplete:
        this.#bound();
        return;
      case be.rowDescription:
      case be.noData:
        if (this.#owesDescription) {
          this.#owesDescription = false;
          if (message[0] !== be.noData || this.work.wasSimple !== true) {
            client.send(message);
          }
        }
        return;
      case be.dataRow:
        this.#rows++;
        if (this.#exceeds) {
          return;
        }
        if (this.#callsBefore === undefined || this.work.binding?.limit) {
          client.send(message);
        } else {
          client.send(withShardCalls(message, this.context.meter.shardCalls - this.#callsBefore));
        }
        return;
      case be.notice:
        client.send(message);
        client.flush();
        return;
      default:
        client.send(message);
    }
  }

  #bound(): void {
    if (this.#owesBind) {
      this.#owesBind = false;
      this.context.client.send(bindComplete);
    }
  }

  /** The gateway itself says what comes before the rows. */
  opens(description = noData): void {
    this.#bound();
    if (this.work.binding !== undefined || description[0] === be.rowDescription) {
      this.hear(description);
    }
  }

  get #exceeds(): boolean {
    const limit = this.work.binding?.limit ?? 0;
    return limit > 0 && this.#rows > limit;
  }

  /** Only a portal of one shard can be suspended. */
  checkLimit(): void {
    if (this.#exceeds) {
      throw unsupported(
        "fetching the rows of several shards in parts",
        "Execute it without a limit of rows.",
      );
    }
  }
}

/** The tag of the first, with the counts of all. */
export function totalOf(ends: readonly End[]): End {
  const words = ends.map((end) => tagOf(end).split(" "));
  const total = words.reduce((sum, each) => sum + Number(each.at(-1)), 0);
  return commandComplete([...(words[0] ?? []).slice(0, -1), total].join(" "));
}

export const countOf = (end: End): number => Number(tagOf(end).split(" ").at(-1));
