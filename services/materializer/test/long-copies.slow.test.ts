// needs: postgres
/** A copy that takes long keeps its slot, or says why it can't. And what gets slow with a large table or many tables. */
import { poll, sleep } from "@quorate/common";
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { whileBuilding } from "../src/building.ts";
import type { Mover } from "../src/mover.ts";
import { type Pacing, unpaced } from "../src/pace.ts";
import { shared } from "../src/server.ts";
import { commitOverShards } from "../src/shards/commit.ts";
import type { CopyLimits } from "../src/stream/copier.ts";
import { Statements } from "../src/stream/statements.ts";
import { describeTables, type Table } from "../src/stream/tables.ts";
import { tablesMover } from "./lib/tables-mover.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const leader = await startLeader(tap, ["autovacuum = off"]);

async function keepWal(size: string): Promise<void> {
  await leader.sql(`alter system set max_slot_wal_keep_size = '${size}'`);
  await leader.sql("select pg_reload_conf()");
  await poll(async () => (await leader.value("show max_slot_wal_keep_size")) === size, {
    what: "the setting",
    timeoutMs: 60_000,
  });
}

/** The table "t" goes from one database of the server to another. */
async function moving(
  t: Test,
  name: string,
  columns: string,
  limits: CopyLimits,
  own: Partial<Mover> = {},
  types = "",
) {
  const open = async (database: string): Promise<pg.Client> => {
    await leader.sql(`create database ${database}`);
    const client = await leader.connect("", database);
    await client.query(`${types}; create table t (${columns})`);
    return client;
  };
  const [source, target] = [await open(`${name}_old`), await open(`${name}_new`)];
  const sides = { old: [ownServer(leader, `${name}_old`)], new: [ownServer(leader, `${name}_new`)] };
  const mover = { ...tablesMover({ sides, tables: ["t"], hold: async () => {}, open: () => {} }), ...own };
  const bench = await Workbench.open(t, leader, { moverOf: () => mover, limits });
  return { source, target, bench };
}

/** Repeats `work` until `end` settles. */
async function during<T>(end: Promise<T>, work: (round: number) => Promise<unknown>): Promise<T> {
  const over = end.then(() => true);
  for (let round = 0; (await Promise.race([over, sleep(20)])) !== true; round++) {
    await work(round);
  }
  return end;
}

const labels = Array.from({ length: 400 }, (_, at) => `'${at}'`).join(", ");

/** `of` makes a value of a number. As text, 10 comes before 9. The checks and casts must never run outside of a write. */
const kinds: Readonly<Record<string, { definition: string; types?: string; of: (n: string) => string }>> = {
  numbers: { definition: "k numeric, n int, v int, primary key (k, n)", of: (n) => n },
  domains: {
    types: `create domain inner_one as varchar(9) check (current_query() !~ 'as covered|as bound|to stdout');
      create domain outer_one as inner_one`,
    definition: "k outer_one, n int, v int, primary key (k, n)",
    of: (n) => `(${n})::text`,
  },
  enums: {
    types: `create type label as enum (${labels}); create domain labelled as label;
      create function wrong(bpchar) returns label language sql return '0'::label;
      create cast (bpchar as label) with function wrong`,
    definition: "k labelled, n int, v int, primary key (k, n)",
    of: (n) => `(enum_range(null::label))[1 + (${n})]`,
  },
  citexts: {
    types: "create extension citext",
    definition: "k citext, n int, v int, primary key (k, n)",
    of: (n) => `chr(65 + (${n}) % 26 + 32 * ((${n}) % 3 % 2)) || (${n})`,
  },
  keyless: {
    definition:
      "k int, n int, v int); create index on t (v); alter table t replica identity full; create index on t (k",
    of: (n) => `nullif((${n}) / 4, 7)`,
  },
  keyless_texts: {
    definition: "k text, n int, v int); alter table t replica identity full; create index on t (k desc",
    of: (n) => `nullif((${n}) / 4, 7)::text`,
  },
};

for (const [name, { definition, types, of }] of Object.entries(kinds)) {
  test(`a table of ${name} is copied in chunks, under writes`, async (t) => {
    const limits = { chunkBytes: 24_000, snapshotMs: 0, sessions: 1 };
    const { source, target, bench } = await moving(t, name, definition, limits, {}, types);
    await source.query(
      `insert into t select ${of("n / 5")}, n, 0 from generate_series(0, 1999) n; analyze t`,
    );
    await bench.start(name, "tables", {});
    const columns = new Set<string>();
    const seen = await during(bench.untilFollowing(name), async (round) => {
      await source.query(`update t set v = v + 1 where n % 100 = ${round % 100};
        update t set k = ${of("399 - n / 5")} where n % 50 = ${round % 50}; delete from t where n = ${(round * 91) % 2000}`);
      const sql = "select jsonb_path_query(copied, '$.*.by') as by from ledger";
      for (const { by } of (await target.query(sql).catch(() => ({ rows: [] }))).rows) {
        columns.add(by);
      }
    });
    t.has(seen, { compared: "equal", problem: null, copied_again: null });
    t.same([...columns], ["k"]);
    await bench.order(name, "cancel");
  });
}

test("a long index build tells how far it is", async (t) => {
  const [session, holder] = [await leader.connect("", "postgres"), await leader.connect("", "postgres")];
  await holder.query(`create table indexed as select generate_series(1, 20000) k; select pg_advisory_lock(10000);
    create function held(k int) returns int immutable language plpgsql as
      $$ begin if k = 10000 then perform pg_advisory_xact_lock(k); end if; return k; end $$`);
  const told: string[] = [];
  const turn = {
    number: 1,
    signal: new AbortController().signal,
    doing: (text: string) => void told.push(text),
    pacing: unpaced,
  };
  const built = whileBuilding({ server: ownServer(leader, "postgres"), session }, "it", turn, () =>
    session.query("create index on indexed (held(k))"),
  );
  await poll(() => told.some((text) => /^it: scanning table, [45]\d %$/.test(text)), {
    what: "half of the table",
    timeoutMs: 60_000,
    seen: () => String(told.at(-1)),
  });
  await holder.query("select pg_advisory_unlock_all()");
  await built;
  t.equal(told[0], "it");
});

test("a copy that writes more WAL than its source keeps doesn't lose its slot", async (t) => {
  const limits = { chunkBytes: 2 << 20, snapshotMs: 3_600_000, sessions: 2 };
  const { source, bench } = await moving(t, "large", "k int primary key, v text", limits);
  await source.query("insert into t select generate_series(1, 50000), repeat('x', 1900); analyze t");
  await keepWal("48MB");
  await bench.start("large", "tables", {});
  const seen = await during(bench.untilFollowing("large"), () => source.query("checkpoint"));
  t.has(seen, { compared: "equal", copied_again: null });
  await bench.order("large", "cancel");
});

const isPaced = (pacing: Pacing): boolean => pacing(ownServer(leader, "postgres")).paceSql !== undefined;

test("after a lost slot the indexes come first, and the third loss waits for a higher limit", async (t) => {
  const calls: string[] = [];
  const limits = { chunkBytes: 1 << 20, snapshotMs: 60_000, sessions: 1 };
  const wasPaced: boolean[] = [];
  const { source, bench } = await moving(t, "lost", "k int primary key", limits, {
    indexEmpty: async () => void calls.push("empty"),
    async finishCopy({ pacing }, catchUp) {
      if (wasPaced.length === 0) {
        await leader.sql("select quorate.throttle_workflow('lost', 'auto')");
        await poll(() => isPaced(pacing), { what: "the throttle", timeoutMs: 60_000 });
      }
      wasPaced.push(isPaced(pacing));
      const isKept = "select from pg_replication_slots where wal_status <> 'lost' and not temporary";
      while (calls.length < 5 && (await source.query(isKept)).rowCount === 1) {
        await source.query(
          "select pg_logical_emit_message(true, '', ''); select pg_switch_wal(); checkpoint",
        );
      }
      calls.push("full");
      await catchUp();
    },
  });
  await keepWal("16MB");
  await bench.start("lost", "tables", {});
  await bench.until("lost", "to give up", ({ problem }) => /ended 3 copies in a row/.test(problem));
  t.same(calls, ["full", "empty", "full", "empty", "full"]);
  t.same(wasPaced, [true, false, false], "a copy that follows a loss gets full speed");
  await keepWal("1GB");
  const seen = await bench.untilFollowing("lost");
  t.match(seen, { compared: "equal", copied_again: { why: /max_slot_wal_keep_size/ } });
  t.equal(seen["copied_again"].overruns, undefined, "a later loss is the first again");
  await bench.order("lost", "cancel");
});

test("a delete in a table without a key reads only rows that may be meant", async (t) => {
  const client = await leader.connect("", "postgres");
  await client.query(`create table plain (k int, v text, j json); create index on plain (k);
    insert into plain select n % 10000, nullif(n % 2, 0), '{}' from generate_series(1, 30000) n; analyze plain`);
  const [server, name] = [ownServer(leader, "postgres"), { schema: "public", name: "plain" }];
  const lane = { target: server, ledger: name, tables: [{ source: name, target: name }] };
  const [table] = await describeTables(
    { server, client: shared(client) },
    await leader.connect("", "postgres"),
    lane,
  );
  const readSql = "select seq_tup_read::int as read from pg_stat_xact_user_tables where relname = 'plain'";
  await client.query("begin");
  const before = (await client.query(readSql)).rows[0].read;
  const rows = [
    ["1", "1", "{}"],
    ["1", "1", "{}"],
    ["2", null, "{}"],
    ["3", "1", "{ }"],
  ];
  const { rowCount } = await client.query(new Statements(table as Table, ["k", "v", "j"]).delete(rows));
  t.equal(rowCount, 3, "two of three equal rows, one with a null, and none with another text");
  t.equal((await client.query(readSql)).rows[0].read, before);
  await client.query("rollback");
});

test("no shard prepares a switch while another one still works on it", async (t) => {
  const heard: string[] = [];
  const kept = Promise.withResolvers<void>();
  const session = (shard: string) => ({
    async query(sql: string) {
      heard.push(`${shard} ${sql}`);
      if (sql === "select") {
        kept.resolve();
      }
      return { rows: [{ identifier: "1", clock: "1" }, { identifier: "2" }] };
    },
  });
  const sessions = [session("s1"), session("s2")] as unknown as pg.Client[];
  await commitOverShards(sessions, { id: "x", shards: ["s1", "s2"] }, async (each) => {
    await (each === sessions[0] && kept.promise);
  });
  t.match(heard.filter((line) => line.startsWith("s2")).join("\n"), /^s2 select\ns2 prepare transaction/);
});
