/** What a transaction asks its first shard when it reaches a second one, and the guards that follow for all members. */
import { randomUUID } from "node:crypto";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { bind, execute, noTypes, parse } from "../connections/messages.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import { idleTimeout, type Spread } from "./transaction.ts";

/**
 * For deadlocks that deadlocks.ts can't see: those through a prepared transaction, or through a question of the gateway.
 * Up to half of it is added at random, so that only one gives up.
 */
const lockTimeoutMs = 30_000;

/** Its comment is that of `ShardSession.ask`. */
const spreadSql =
  "SELECT pg_catalog.current_setting('transaction_isolation'), pg_catalog.current_setting('lock_timeout'), " +
  "EXTRACT(epoch FROM pg_catalog.now()), pg_catalog.current_setting('transaction_read_only'), " +
  "pg_catalog.current_setting('quorate.snapshot'), " +
  `pg_catalog.current_setting('${idleTimeout}')\n/* gateway */`;

const runOf = (sql: string): Buffer =>
  Buffer.concat([parse(sql, noTypes), bind("", Buffer.alloc(6)), execute("", 0)]);

/** In the extended protocol a pool prepares it, so a server plans it once. */
const question = Buffer.concat([runOf(spreadSql), syncBytes]);

/** As SHOW writes them. */
const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };

/** `begin`: the BEGIN that the shard session has yet to run. The request only reads, so a new leader can get it again. */
export async function spreadOf(first: ShardSession, begin?: string): Promise<Spread> {
  let row: Row = [];
  const request = begin === undefined ? question : Buffer.concat([runOf(begin), question]);
  const { error } = await first.request(request, {
    keepsParsing: true,
    hear(message) {
      row = message[0] === be.dataRow ? readRow(message, 0) : row;
    },
  });
  if (error !== undefined) {
    throw error;
  }
  const [isolation, timeout, epoch, onlyReads, snapshot, idle] = row;
  const [, count = "0", unit = ""] = /^(\d+)([a-z]+)$/.exec(idle ?? "") ?? [];
  const idleMs = Number(count) * (unitsMs[unit] ?? 0);
  const timeoutMs = Math.round(lockTimeoutMs * (1 + Math.random() / 2));
  return {
    oneSnapshot:
      /^(repeatable read|serializable)$/.test(isolation ?? "") &&
      !(onlyReads === "on" && snapshot === "local"),
    idleMs,
    guards: {
      "quorate.branch": `${epoch} ${randomUUID().slice(-12)}`,
      "quorate.now": (epoch ?? "").replace(".", ""), // it has six decimals
      ...(timeout === "0" && { lock_timeout: String(timeoutMs) }),
      ...(idleMs > 0 && { [idleTimeout]: "0" }),
    },
  };
}
