/** What a transaction learns from its first shard when it reaches a second one, and the guards that follow for all members. */
import { randomUUID } from "node:crypto";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { runOf } from "../connections/messages.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import { idleTimeout, type Spread } from "./transaction.ts";

/**
 * For deadlocks that deadlocks.ts can't see: those through a prepared transaction, or through a question of the gateway.
 * Up to half of it is added at random, so that only one gives up. That is whole seconds, because pools prepare each text.
 */
const lockTimeoutMs = 30_000;

/** Its comment is that of `ShardSession.ask`. */
const spreadSql =
  "SELECT pg_catalog.current_setting('transaction_isolation'), pg_catalog.current_setting('lock_timeout'), " +
  "EXTRACT(epoch FROM pg_catalog.now()), pg_catalog.current_setting('transaction_read_only'), " +
  "pg_catalog.current_setting('quorate.snapshot'), " +
  `pg_catalog.current_setting('${idleTimeout}')\n/* gateway */`;

/** In the extended protocol a pool prepares it, so a server plans it once. */
const question = Buffer.concat([runOf(spreadSql), syncBytes]);

/** As SHOW writes them. */
const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };

/** A name begins with the transaction's start, in seconds with six decimals. */
function spreadWith(name: string, oneSnapshot: boolean, hasLockTimeout: boolean, idleMs: number): Spread {
  const timeoutMs = lockTimeoutMs + 1000 * Math.round((Math.random() * lockTimeoutMs) / 2000);
  return {
    oneSnapshot,
    idleMs,
    guards: {
      "quorate.branch": name,
      "quorate.now": name.slice(0, name.indexOf(" ")).replace(".", ""),
      ...(!hasLockTimeout && { lock_timeout: String(timeoutMs) }),
      ...(idleMs > 0 && { [idleTimeout]: "0" }),
    },
  };
}

/** From the notice of extension/src/sharding/transaction/opening.c. That shard already knows the transaction by this name. */
export function toldSpread({ begun }: ShardSession): Spread | undefined {
  if (begun === undefined) {
    return undefined;
  }
  const [oneSnapshot, lockMs, idleMs, ...name] = begun.split(" ");
  return spreadWith(name.join(" "), oneSnapshot === "1", lockMs !== "0", Number(idleMs));
}

/**
 * Asks a shard that hasn't told, because no query has ended there yet. `begin`: the BEGIN
 * that the shard session has yet to run. The request only reads, so a new leader can get it again.
 */
export async function spreadOf(first: ShardSession, begin?: string): Promise<Spread> {
  let row: Row = [];
  const request = begin === undefined ? question : Buffer.concat([runOf(begin), question]);
  const { error } = await first.request(request, {
    hear(message) {
      row = message[0] === be.dataRow ? readRow(message, 0) : row;
    },
  });
  if (error !== undefined) {
    throw error;
  }
  const [isolation, timeout, epoch, onlyReads, snapshot, idle] = row;
  const [, count = "0", unit = ""] = /^(\d+)([a-z]+)$/.exec(idle ?? "") ?? [];
  return spreadWith(
    `${epoch} ${randomUUID().slice(-12)}`,
    /^(repeatable read|serializable)$/.test(isolation ?? "") && !(onlyReads === "on" && snapshot === "local"),
    timeout !== "0",
    Number(count) * (unitsMs[unit] ?? 0),
  );
}
