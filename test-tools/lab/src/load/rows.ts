/**
 * The load of the failover loop, and what its clients know afterwards: rows that were acknowledged, rows that a reader
 * on any node has seen, prepared transactions and how far each had got.
 */
import { sleep } from "@quorate/common";
import type pg from "pg";
import type { Server } from "../servers/cluster.ts";
import { firstDatabase, type Known, nextSpace, take } from "./known.ts";

export const bulkRows = 2000;
export const copiedRows = 1000;
export const stepsPerCall = 5;

export async function createLoadTables(leader: Server): Promise<void> {
  await leader.sql(`create database ${firstDatabase}`);
  const first = await leader.connect("", firstDatabase);
  await first.query(`create table original as select generate_series(1, ${copiedRows}) as a`);
  await first.end();
  await leader.sql(`
    create extension if not exists amcheck;
    create extension if not exists quorate;
    create table ack (id int primary key, filler text);
    create table bulk (batch int, n int, filler text);
    create index on bulk (batch);
    create table big (a int primary key, b int, c text);
    insert into big select g, 0, repeat('z', 100) from generate_series(1, 20000) g;
    create index on big (b);
    create sequence given;
    create table steps (batch int, n int);
    create procedure in_steps(batch int) language plpgsql as $$
      begin
        for n in 1..${stepsPerCall} loop
          insert into steps values (batch, n);
          commit;
        end loop;
      end $$`);
}

type Body = (client: pg.Client) => Promise<unknown>;

function count(known: Known, name: string): void {
  known.counts.set(name, (known.counts.get(name) ?? 0) + 1);
}

async function insertOne(client: pg.Client, known: Known): Promise<void> {
  const id = known.nextId++;
  await client.query("insert into ack values ($1, repeat('x', 200))", [id]);
  known.acknowledged.add(id);
}

async function insertMany(client: pg.Client, known: Known): Promise<void> {
  const id = known.nextId++;
  await client.query("begin");
  await client.query(
    `insert into bulk select $1, g, repeat(md5(g::text), 3) from generate_series(1, ${bulkRows}) g`,
    [id],
  );
  await client.query("insert into ack values ($1, 'bulk')", [id]);
  await client.query("commit");
  known.acknowledged.add(id);
  await client.query("delete from bulk where batch < $1 - 400", [id]);
}

async function inTwoPhases(client: pg.Client, known: Known): Promise<void> {
  const id = known.nextId++;
  await client.query("begin");
  await client.query("insert into ack values ($1, 'prepared')", [id]);
  known.prepared.set(id, "preparing");
  await client.query(`prepare transaction 'p${id}'`);
  known.prepared.set(id, "prepared");
  await sleep(id % 20);
  known.prepared.set(id, "finishing");
  await client.query(`commit prepared 'p${id}'`);
  known.acknowledged.add(id);
  known.prepared.delete(id);
}

async function defineData(client: pg.Client, known: Known): Promise<void> {
  const id = known.nextId++;
  const name = `ddl_${id}`;
  const rows = 50 + (id % 7) * 200;
  await client.query(
    `create table ${name} as select g as a, repeat('y', 50) as b from generate_series(1, ${rows}) g`,
  );
  await client.query(`create index ${name}_a on ${name} (a)`);
  await client.query(`alter table ${name} add column c int default ${id}`);
  if (id % 3 === 0) {
    await client.query(`truncate ${name}`);
  }
  if (id % 5 === 0) {
    await client.query(`create index concurrently on ${name} (b, a)`);
  }
  if (id % 7 === 0) {
    await client.query(`vacuum full ${name}`);
  }
  if (id % 4 === 0) {
    await client.query(`reindex table ${name}`);
  }
  if (id % 2 === 0) {
    await client.query(`drop table ${name}`);
  }
}

/** Uses up transaction IDs, also without a quorum: a rollback doesn't wait. */
async function abort(client: pg.Client): Promise<void> {
  await client.query("begin; insert into ack values (-1, 'aborted'); rollback");
  await sleep(5);
}

/** Writes nothing but what the sequence logs ahead. */
async function takeNumber(client: pg.Client, known: Known): Promise<void> {
  const { rows } = await client.query<{ n: string }>("select nextval('given') as n");
  take(known, "given", Number(rows[0]?.n));
  await sleep(2);
}

/** It commits in between. If a call got no answer, any beginning of its rows may be there. */
async function inSteps(client: pg.Client, known: Known): Promise<void> {
  const id = known.nextId++;
  await client.query("call in_steps($1)", [id]);
  known.steps.add(id);
  await sleep(20);
}

/** Files that are there without their contents having been logged. */
async function unlogged(client: pg.Client, known: Known): Promise<void> {
  const name = `unlogged_${known.nextId++}`;
  await client.query(`create unlogged table ${name} (a int primary key, b text)`);
  await client.query(`insert into ${name} select g, repeat('u', 100) from generate_series(1, 200) g`);
  await client.query(`truncate ${name}`);
  await client.query(`insert into ${name} values (1, '')`);
  await sleep(20);
  await client.query(`drop table ${name}`);
}

async function inTablespace(client: pg.Client, known: Known): Promise<void> {
  const place = nextSpace(known);
  if (place === undefined) {
    return sleep(1000);
  }
  const id = known.nextId++;
  await client.query(`create tablespace space_${id} location '${place}'`);
  await client.query(`create table ddl_${id} tablespace space_${id} as select generate_series(1, 500) as a`);
  await sleep(100);
  await client.query(`alter table ddl_${id} set tablespace pg_default`);
  await client.query(`drop tablespace space_${id}`);
  await sleep(300);
}

/** Copied as files, which replay must not do again when the original is gone. */
async function copyDatabase(client: pg.Client, known: Known): Promise<void> {
  const original = known.database;
  const copy = `chain_${known.nextId++}`;
  await client.query(`create database ${copy} template ${original} strategy file_copy`);
  known.database = copy;
  await client.query(`drop database ${original}`);
  await sleep(1500);
}

/** Rows locked by several transactions at once, with subtransactions: multixacts. */
async function shareLocks(client: pg.Client, known: Known): Promise<void> {
  const from = (known.nextId * 7) % 19_000;
  await client.query("begin");
  await client.query("select from big where a between $1 and $1 + 20 for key share", [from]);
  await client.query("savepoint s");
  await client.query("update big set c = c || '' where a = $1", [from]);
  if (from % 2 === 0) {
    await client.query("rollback to s");
  }
  await client.query("commit");
}

async function maintain(client: pg.Client, known: Known): Promise<void> {
  const n = known.counts.get("maintenance") ?? 0;
  const statements = [
    "checkpoint",
    "vacuum big",
    "checkpoint",
    "vacuum (freeze, analyze) ack",
    "vacuum bulk",
  ];
  await client.query(statements[n % statements.length] ?? "checkpoint");
  await sleep(50);
}

/** Errors that a client in this load may meet without its connection having ended. */
const tolerated = new Set([
  "40P01", // deadlock
  "40001",
  "57014", // cancelled
  "55000", // a tablespace holds files of a tail that was dropped
]);

export type Load = { readonly stop: () => Promise<void> };

/** Each client goes on until its connection breaks or the load is stopped; a stop doesn't wait for the stuck. */
export async function startLoad(leader: Server, known: Known): Promise<Load> {
  let stopped = false;
  const loops: Promise<void>[] = [];
  const clients: pg.Client[] = [];
  const start = async (name: string, body: Body) => {
    const client = await leader.connect();
    clients.push(client);
    const loop = async () => {
      while (!stopped) {
        try {
          await body(client);
          count(known, name);
        } catch (error) {
          if (!tolerated.has((error as { code?: string }).code ?? "")) {
            return;
          }
          await client.query("rollback").catch(() => undefined);
        }
      }
    };
    loops.push(loop());
  };
  for (let i = 0; i < 5; i++) {
    await start("insert", (client) => insertOne(client, known));
  }
  for (let i = 0; i < 2; i++) {
    await start("share locks", (client) => shareLocks(client, known));
  }
  await start("two phases", (client) => inTwoPhases(client, known));
  await start("bulk", (client) => insertMany(client, known));
  await start("update", (client) =>
    client.query("update big set b = b + 1 where a % 97 = $1", [known.nextId % 97]),
  );
  await start("ddl", (client) => defineData(client, known));
  for (let i = 0; i < 2; i++) {
    await start("numbers", (client) => takeNumber(client, known));
  }
  await start("aborts", abort);
  await start("steps", (client) => inSteps(client, known));
  await start("unlogged", (client) => unlogged(client, known));
  await start("tablespaces", (client) => inTablespace(client, known));
  await start("databases", (client) => copyDatabase(client, known));
  await start("maintenance", (client) => maintain(client, known));
  const open = await leader.connect();
  clients.push(open);
  await open.query("begin");
  await open.query("update big set b = -1 where a < 3000").catch((error: { code?: string }) => {
    if (!tolerated.has(error.code ?? "")) {
      throw error;
    }
  });
  return {
    stop: async () => {
      stopped = true;
      await open.query("rollback").catch(() => undefined);
      await Promise.all(loops);
      for (const client of clients) {
        await client.end().catch(() => undefined);
      }
    },
  };
}

/** How long a reader sits in its transaction, and may hold back what is to be replayed. */
const idleMs = 1_000;

/** Reads all the time, on a node in whatever state: what was seen must never vanish. */
async function read(client: pg.Client, server: Server, known: Known): Promise<void> {
  const { rows } = await client.query<{ id: number }>(
    "select id from ack where id > 0 order by id desc limit 60",
  );
  for (const { id } of rows) {
    if (!known.seen.has(id)) {
      known.seen.set(id, server.id);
    }
  }
  count(known, `reads on ${server.id}`);
  await sleep(10);
}

/** Looks at the table that was made last, and keeps its lock for a while. */
async function readIdly(client: pg.Client): Promise<void> {
  const { rows } = await client.query<{ name: string }>(
    "select relname as name from pg_class where relname ~ '^ddl_[0-9]+$' order by oid desc limit 1",
  );
  await client.query("begin");
  await client.query(`select from ${rows[0]?.name ?? "big"} limit 1`);
  await sleep(idleMs);
  await client.query("commit");
}

/** On each node, whatever its state, one that reads all the time and one that idles. */
export function startReaders(servers: readonly Server[], known: Known): Load {
  let stopped = false;
  const loop = async (server: Server, body: (client: pg.Client) => Promise<void>): Promise<void> => {
    let client: pg.Client | undefined;
    while (!stopped) {
      try {
        client ??= await server.connect("-cstatement_timeout=5000");
        await body(client);
      } catch {
        // the node is down or starting, or replay has cancelled what stood in its way
        await client?.end().catch(() => undefined);
        client = undefined;
        await sleep(10);
      }
    }
    await client?.end().catch(() => undefined);
  };
  const loops = servers.flatMap((server) => [
    loop(server, (client) => read(client, server, known)),
    loop(server, readIdly),
  ]);
  return {
    stop: async () => {
      stopped = true;
      await Promise.all(loops);
    },
  };
}
