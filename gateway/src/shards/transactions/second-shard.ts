/** What a transaction asks its first shard when it reaches a second one, and the guards that follow for all members. */
import { randomUUID } from "node:crypto";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { bind, execute, noTypes, parse, valuesOf } from "../connections/messages.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import { idleTimeout, type Spread } from "./transaction.ts";

/**
 * For deadlocks that deadlocks.ts can't see: those through a prepared transaction, or through a question of the gateway.
 * Up to half of it is added at random, so that only one gives up.
 */
const lockTimeoutMs = 30_000;

const epochSql = "EXTRACT(epoch FROM pg_catalog.now())";

const columns =
  "pg_catalog.current_setting('transaction_isolation'), pg_catalog.current_setting('lock_timeout'), " +
  `${epochSql}, pg_catalog.current_setting('transaction_read_only'), ` +
  `pg_catalog.current_setting('quorate.snapshot'), pg_catalog.current_setting('${idleTimeout}')`;

/** Its comment is that of `ShardSession.ask`. */
const parseSelect = (list: string): Buffer => parse(`SELECT ${list}\n/* gateway */`, noTypes);

const run = (values: readonly string[]): Buffer => {
  const parameters = values.map((each) => ({ typeOid: 0, binary: false, bytes: Buffer.from(each) }));
  return Buffer.concat([bind("", valuesOf(parameters, [])), execute("", 0)]);
};

/** In the extended protocol a pool prepares it, so a server plans it once. */
const question = Buffer.concat([parseSelect(columns), run([]), syncBytes]);

const setIf = (name: string, operator: "=" | "<>", value: string): string =>
  `CASE WHEN pg_catalog.current_setting('${name}') OPERATOR(pg_catalog.${operator}) '0' ` +
  `THEN pg_catalog.set_config('${name}', ${value}, true) END`;

/** The last columns set what `spreadFrom` gives, except for "quorate.now", because the first shard has that time already. */
const guardingQuestion = parseSelect(
  `${columns}, pg_catalog.set_config('quorate.branch', pg_catalog.concat(${epochSql}, ' ', $1::pg_catalog.text), true), ` +
    `${setIf("lock_timeout", "=", "$2")}, ${setIf(idleTimeout, "<>", "'0'")}`,
);

/** As SHOW writes them. */
const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };

/** The parts of the guards that are drawn at random. */
type Drawn = readonly [name: string, lockTimeout: string];

const draw = (): Drawn => [
  randomUUID().slice(-12),
  String(Math.round(lockTimeoutMs * (1 + Math.random() / 2))),
];

function spreadFrom(row: Row, [name, lockTimeout]: Drawn): Spread {
  const [isolation, timeout, epoch, onlyReads, snapshot, idle] = row;
  const [, count = "0", unit = ""] = /^(\d+)([a-z]+)$/.exec(idle ?? "") ?? [];
  const idleMs = Number(count) * (unitsMs[unit] ?? 0);
  return {
    oneSnapshot:
      /^(repeatable read|serializable)$/.test(isolation ?? "") &&
      !(onlyReads === "on" && snapshot === "local"),
    idleMs,
    guards: {
      "quorate.branch": `${epoch} ${name}`,
      "quorate.now": (epoch ?? "").replace(".", ""), // it has six decimals
      ...(timeout === "0" && { lock_timeout: lockTimeout }),
      ...(idleMs > 0 && { [idleTimeout]: "0" }),
    },
  };
}

async function askForSpread(first: ShardSession, request: Buffer, drawn: Drawn): Promise<Spread> {
  let row: Row = [];
  const { error } = await first.request(request, {
    keepsParsing: true,
    hear(message) {
      row = message[0] === be.dataRow ? readRow(message, 0) : row;
    },
  });
  if (error !== undefined) {
    throw error;
  }
  return spreadFrom(row, drawn);
}

/** `begin`: the BEGIN that the shard session has yet to run. The request only reads, so a new leader can get it again. */
export function spreadOf(first: ShardSession, begin?: string): Promise<Spread> {
  const request = begin === undefined ? question : Buffer.concat([parse(begin, noTypes), run([]), question]);
  return askForSpread(first, request, draw());
}

/** The same, but the request also gives that member the guards. */
export function spreadWithGuards(first: ShardSession): Promise<Spread> {
  const drawn = draw();
  return askForSpread(first, Buffer.concat([guardingQuestion, run(drawn), syncBytes]), drawn);
}
