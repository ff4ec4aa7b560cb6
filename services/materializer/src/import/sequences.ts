/** Sequences are in no stream. They follow every second, and get their exact values in the pause and at the completion. */
import { codeOf, sleep } from "@quorate/common";
import { raiseSequences } from "@quorate/common/postgres/raise-sequences.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Turn } from "../mover.ts";
import { connect, majorOf, type Server, scoped } from "../server.ts";
import { type Accepting, checkLoss } from "../uncompared.ts";
import { column, listed, namesWhere, relations } from "./catalog.ts";
import {
  type AtSwitch,
  type Drawn,
  followClosedSql,
  hasAtSwitch,
  lossByDrawn,
  noteAtSwitchSql,
  readDrawn,
  uncallSql,
} from "./drawn.ts";
import type { Import, Sessions } from "./sides.ts";

const followEveryMs = 1_000;
/** Otherwise a server that hangs would look like one that has no changes. */
const maxSilenceMs = 30_000;
/** Each is locked until the statement ends. */
const maxInStatement = 500;
/** A migration has locked or dropped a sequence. The next round does the work. */
const passingErrors = /^(55P03|40P01|42P01|XX000)$/;
/** For what a sequence may have given out since it was last read. */
const skippedValues = 10_000;

/** `value`: what pg_sequence_last_value() says afterwards. */
type Value = AtSwitch & { readonly last_value: string; readonly is_called: boolean };

type LastValue = { readonly oid: string; readonly name: string; readonly value: string | null };

export const sequencesOf = (session: pg.Client): Promise<string[]> => namesWhere(session, "c.relkind = 'S'");

/**
 * Not pg_sequences, which shows no value after ALTER SEQUENCE RESTART. An owner may give the name to a view meanwhile, and
 * our superuser must not run it. PostgreSQL 17 has no function that only reads a sequence which hasn't been used, so such a
 * one loses a value there.
 */
function readSql(name: string, ourMajor: number | undefined): string {
  const literal = pg.escapeLiteral(name);
  const ours =
    ourMajor === 17
      ? `(select coalesce(v, nextval(${literal})) as last_value, v is not null as is_called from pg_sequence_last_value(${literal}) v)`
      : `pg_get_sequence_data(${literal})`;
  const value = ourMajor === 17 ? "last_value" : "case when is_called then last_value end";
  return `select ${literal} as name, last_value, is_called, ${value} as value from ${ourMajor === undefined ? name : ours}`;
}

/** `among`: only these. */
export async function readSequences(
  server: Server,
  session: pg.Client,
  among?: ReadonlySet<string>,
): Promise<Value[]> {
  const names = (await sequencesOf(session)).filter((name) => among?.has(name) ?? true);
  const ourMajor = server.isOurs ? await majorOf(session) : undefined;
  const reads = names.map((name) => readSql(name, ourMajor));
  return [await session.query<Value>(reads.join(";"))].flat().flatMap(({ rows }) => rows);
}

/** Gives the other side's sequences these values, unless it has `drawn` further. */
export function setSequencesSql(all: readonly Value[], drawn: readonly Drawn[]): string {
  const byName = new Map(drawn.map((each) => [each.name, each]));
  const values = all.filter(({ name, last_value }) => {
    const own = byName.get(name);
    return own === undefined || (BigInt(last_value) - BigInt(own.value)) * BigInt(own.increment) > 0n;
  });
  return `select count(setval(name::regclass, last_value, is_called))
    from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values))}) as (name text, last_value bigint, is_called boolean)`;
}

/** It changes nothing, unlike `readSql`, and has no value for a sequence that is unused since its restart. */
const lastValuesSql = `select oid::text, name, pg_sequence_last_value(oid)::text as value from (
  select oid, name from ${relations} c
  where case when relkind = 'S' and oid > $1 then has_sequence_privilege(oid, 'select, usage') end
  order by oid limit ${maxInStatement}) c order by c.oid`;

/** Whatever doesn't fit is a changed definition, and stops a switch. */
function followSql(it: Import, changed: ReadonlyMap<string, string>, noticesDraws: boolean): string {
  const values = `(select key as name, value::bigint
    from json_each_text(${pg.escapeLiteral(JSON.stringify(Object.fromEntries(changed)))}))`;
  const plain = `select count(setval(seqrelid, value)) from ${values} v
    join pg_sequence on seqrelid = to_regclass(name) where value between seqmin and seqmax`;
  return noticesDraws ? followClosedSql(it, values) : plain;
}

/** Gives the closed side the values of the serving one, for one turn. */
export class SequenceFollower {
  readonly #it: Import;
  readonly #from: Side;
  readonly #turn: Turn;
  readonly #written = new Map<string, string>();
  #target: pg.Client | undefined;
  #noticesDraws: boolean | undefined;
  #writing: Promise<unknown> = Promise.resolve();
  #isStopped = false;

  constructor(it: Import, from: Side, turn: Turn) {
    this.#it = it;
    this.#from = from;
    this.#turn = turn;
  }

  run(): Promise<void> {
    return scoped(this.#turn.signal, async (signal) => {
      const source = await connect(this.#it[this.#from].server, signal);
      await source.query("set lock_timeout = 100");
      while (!this.#isStopped) {
        await this.#round(source, signal).catch((error: unknown) =>
          passingErrors.test(codeOf(error) ?? "") ? undefined : Promise.reject(error),
        );
        await sleep(followEveryMs, signal);
      }
      await this.#writing;
    });
  }

  /** When it returns, no older value can overwrite those of the pause. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#writing;
  }

  async #round(source: pg.Client, signal: AbortSignal): Promise<void> {
    this.#noticesDraws ??= this.#from === "new" && (await this.#beginToNotice(signal));
    for (let after: string | undefined = "0"; after !== undefined;) {
      const rows: LastValue[] = await this.#read(source, after);
      after = rows[maxInStatement - 1]?.oid;
      const changed = new Map<string, string>(
        rows.flatMap(({ name, value }) =>
          value === null || value === this.#written.get(name) ? [] : [[name, value]],
        ),
      );
      if (changed.size > 0) {
        await this.#write(followSql(this.#it, changed, this.#noticesDraws), signal);
        changed.forEach((value, name) => void this.#written.set(name, value));
      }
    }
  }

  async #beginToNotice(signal: AbortSignal): Promise<boolean> {
    this.#target ??= await connect(this.#it.old.server, signal);
    const isNoted = await hasAtSwitch(this.#it, this.#target);
    await (isNoted && this.#write(uncallSql(this.#it), signal));
    return isNoted;
  }

  async #write(sql: string, signal: AbortSignal): Promise<void> {
    const { server, gate } = this.#it[otherSide(this.#from)];
    this.#target ??= await connect(server, signal);
    if (!this.#isStopped) {
      const write = gate.inTurn(this.#target, this.#turn, `set local lock_timeout = 100; ${sql}`);
      this.#writing = write.catch(() => undefined);
      await write;
    }
  }

  async #read(source: pg.Client, after: string): Promise<LastValue[]> {
    const query = { text: lastValuesSql, values: [after], query_timeout: maxSilenceMs };
    try {
      return (await source.query<LastValue>(query)).rows;
    } catch (cause) {
      throw cause instanceof pg.DatabaseError
        ? cause
        : // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
          new Error(`${this.#it[this.#from].server.name} doesn't answer`, { cause });
    }
  }
}

/** Refuses a switch back to an old server that has been drawn from. */
export function checkUndrawn(it: Import, there: pg.Client, options: Accepting): Promise<void> {
  return checkLoss(options, "the old server's sequences", async () => {
    const drawn = await readDrawn(it, there);
    return drawn.length === 0 ? undefined : lossByDrawn(it, drawn);
  });
}

/** In the pause, behind the closed gate. */
export async function handOverSequences(
  it: Import,
  sessions: Sessions,
  from: Side,
  turn: Turn,
): Promise<void> {
  const to = otherSide(from);
  const values = await readSequences(it[from].server, sessions[from]);
  const drawn = to === "old" ? await readDrawn(it, sessions.old) : [];
  if (to === "old" && values.length > 0 && (await hasAtSwitch(it, sessions.old))) {
    // The pause may still be undone. Then the exact values must not look as if they had been drawn.
    await it.old.gate.inTurn(sessions.old, turn, `${uncallSql(it)}; ${noteAtSwitchSql(it, values)}`);
  }
  await it[to].gate.inTurn(sessions[to], turn, setSequencesSql(values, drawn));
  if (from === "old" && values.length > 0) {
    await it.old.gate.inTurn(sessions.old, turn, noteAtSwitchSql(it, values));
  }
}

/** A small range keeps most of what it has left. */
const skipSql = `select name from (
    select name, seqrelid, seqincrement, case when seqincrement > 0 then seqmax else seqmin end::numeric as bound
    from ${relations} c join pg_sequence on seqrelid = c.oid where not seqcycle and name <> all ($1) order by name) s,
  lateral (select coalesce(pg_sequence_last_value(seqrelid), nextval(seqrelid)) as last offset 0) l
  where setval(seqrelid, (last + seqincrement * least(${skippedValues}, div(bound - last, seqincrement::numeric * 10)))::bigint) is not null`;

/** For our side, when the old server is lost. Its last rows may have come after its last values. Returns what a person should know. */
export async function catchUpSequences(here: pg.Client, turn: Turn): Promise<string[]> {
  turn.doing("putting the sequences behind the rows");
  const { raised } = await raiseSequences(here);
  const skipping = await column(here, skipSql, [raised]);
  return [
    ...(raised.length > 0 ? ["Sequences continue behind the integer columns that draw from them."] : []),
    ...(skipping.length > 0
      ? [
          `No column tells how far these sequences had got in the last second, so they skip up to ${skippedValues} values: ${listed(skipping)}.`,
        ]
      : []),
  ];
}
