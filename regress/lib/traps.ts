/**
 * What random choice meets too rarely: numbers that a dropped tail has used up and the next leader gives out again, and
 * traces of that tail on the old leader's disk that no LSN guards. A trap does one thing in each part of a directed
 * round (directed-round.ts), which ends with the old leader leading again: then its disk alone says what is there.
 */
import { lstat } from "node:fs/promises";
import path from "node:path";
import { runAsPostgres, sleep } from "@quorate/common";
import { type Known, take } from "@quorate/lab/load/known.ts";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";

export type Scene = {
  readonly servers: readonly Server[];
  /** Leads, dies with its tail, and leads again in the end. */
  readonly old: Server;
  readonly known: Known;
  /** Of this round alone, for names. */
  readonly mark: string;
};

type Part = () => Promise<unknown>;

/** In the order in which they are played; `after` returns what is wrong. */
export type Parts = {
  readonly before?: Part;
  readonly restarted?: Part;
  /** Without a quorum: what commits here waits, and is lost. */
  readonly tail?: Part;
  /** On the next leader, whom the old one follows. */
  readonly next?: (leader: Server) => Promise<unknown>;
  /** The old leader has been restarted since, and its tables were read there. */
  readonly later?: Part;
  readonly after: () => Promise<string[]>;
};

export type Trap = {
  readonly name: string;
  /** No other trap in the same round: what that one writes would save the server from this one. */
  readonly alone?: true;
  /**
   * Before the old leader dies all servers are stopped in order and started again. It dies at once after `restarted`, and
   * runs on from then on: the traces are in its memory.
   */
  readonly restart?: true;
  readonly set: (scene: Scene) => Parts;
};

const wanted = 100;

async function rowsOf(server: Server, table: string, expected = wanted): Promise<string[]> {
  const rows = await server.value(`select count(*) from ${table}`);
  return rows === String(expected) ? [] : [`${table} on ${server.id} has ${rows} rows, not ${expected}`];
}

/** A statement that waits for a quorum that doesn't come. */
const leftWaiting = (client: pg.Client, text: string): void => {
  client.query(text).catch(() => undefined);
};

/** What was prepared must be there, and is committed. */
async function finish(leader: Server, gid: string, table: string, expected = wanted): Promise<string[]> {
  const there = await leader.value(`select count(*) from pg_prepared_xacts where gid = '${gid}'`);
  if (there !== "1") {
    return [`prepared transaction ${gid} is gone from ${leader.id}`];
  }
  await leader.sql(`commit prepared '${gid}'`);
  return rowsOf(leader, table, expected);
}

/** Without a quorum a writer waits as soon as half of the buffers are held, which others may have done. */
const heldUp = (statement: Promise<unknown>): Promise<boolean> =>
  statement.then(
    () => false,
    (error: { code?: string }) => {
      if (error.code === "57014") {
        return true;
      }
      throw error;
    },
  );

/** Uses up transaction IDs; a rollback doesn't wait for the quorum. */
async function abortMany(server: Server, table: string): Promise<void> {
  const client = await server.connect();
  await client.query(`begin; insert into ${table} values (-1); rollback;`.repeat(200));
  await client.end();
}

const abortedThenPrepared: Trap = {
  name: "a transaction ID of an aborted transaction goes to a prepared one",
  set: ({ old, mark }) => {
    const table = `trap_prepared_${mark}`;
    return {
      before: () => old.sql(`create table ${table} (a int)`),
      tail: () => abortMany(old, table),
      next: (leader) =>
        leader.sql(
          `begin; insert into ${table} select generate_series(1, ${wanted}); prepare transaction 'trap_${mark}'`,
        ),
      after: () => finish(old, `trap_${mark}`, table),
    };
  },
};

const abortedThenOpen: Trap = {
  name: "a transaction ID of an aborted transaction goes to one that runs for long",
  set: ({ old, mark }) => {
    const table = `trap_open_${mark}`;
    let open: pg.Client | undefined;
    return {
      before: () => old.sql(`create table ${table} (a int)`),
      tail: () => abortMany(old, table),
      next: async (leader) => {
        open = await leader.connect();
        await open.query("begin");
        await open.query(`insert into ${table} select generate_series(1, ${wanted})`);
        await leader.sql(`create table ${table}_other (a int)`);
      },
      later: async () => {
        await open?.query("commit");
      },
      after: () => rowsOf(old, table),
    };
  },
};

/** One more than are logged ahead. */
const manyOids = 8_300;

const fileNumbers: Trap = {
  name: "file numbers of unlogged tables go to ordinary ones",
  set: ({ old, mark }) => {
    const unlogged = `trap_unlogged_${mark}`;
    const names: string[] = [];
    let [from, to] = [0, 0];
    return {
      before: () =>
        old.sql(`create unlogged table ${unlogged} (a int, b text); insert into ${unlogged} values (1)`),
      tail: async () => {
        const client = await old.connect("-cstatement_timeout=10000");
        await client.query("begin");
        const oids = client.query(`select max(lo_create(0)::bigint) from generate_series(1, ${manyOids})`);
        if (await heldUp(oids)) {
          return;
        }
        await client.query(`create unlogged table ${unlogged}_new (a int primary key, b text)`);
        await client.query(`truncate ${unlogged}`);
        const { rows } = await client.query<{ file: string }>(
          `select pg_relation_filenode(oid) as file from pg_class where relname in ('${unlogged}', '${unlogged}_new')`,
        );
        const files = rows.map(({ file }) => Number(file));
        [from, to] = [Math.min(...files), Math.max(...files)];
      },
      next: async (leader) => {
        if (to === 0) {
          return;
        }
        // Object IDs that were given out are gone, even if the transaction is rolled back.
        await leader.sql(`begin;
          do $$ begin for i in 1..${2 * manyOids} loop exit when lo_create(0)::bigint between ${from - 1} and ${to}; end loop; end $$;
          rollback`);
        for (let i = 0, file = 0; i < 20 && file < to; i++) {
          const name = `trap_file_${mark}_${i}`;
          await leader.sql(
            `create table ${name} as select g as a, '' as b from generate_series(1, ${wanted}) g`,
          );
          file = Number(await leader.value(`select pg_relation_filenode('${name}')`));
          names.push(name);
        }
      },
      after: async () => {
        const wrong = await Promise.all(names.map((name) => rowsOf(old, name)));
        // Unlogged tables are empty after a change of the leader, and can be used.
        await old.sql(`insert into ${unlogged} values (1)`);
        return [...wrong.flat(), ...(await rowsOf(old, unlogged, 1))];
      },
    };
  },
};

const tablespace: Trap = {
  name: "a tablespace whose removal is undone",
  set: ({ old, servers, mark }) => {
    const [space, table] = [`trap_space_${mark}`, `trap_in_space_${mark}`];
    let oid = "";
    return {
      before: async () => {
        // A place of its own: a long run uses up those of the load.
        const make = 'mkdir "$1" && sync -f "$1"';
        for (const { data } of servers) {
          await runAsPostgres("sh", ["-c", make, "sh", path.join(data, "spaces", space)]);
        }
        await old.sql(`create tablespace ${space} location '/proc/self/cwd/spaces/${space}'`);
        oid = (await old.value(`select oid from pg_tablespace where spcname = '${space}'`)) ?? "";
        await old.sql("checkpoint");
      },
      tail: async () => leftWaiting(await old.connect(), `drop tablespace ${space}`),
      next: (leader) =>
        leader.sql(`create table ${table} tablespace ${space} as select generate_series(1, ${wanted}) as a`),
      after: async () => {
        const wrong = await rowsOf(old, table);
        for (const { id, data } of servers) {
          if (!(await lstat(path.join(data, "pg_tblspc", oid))).isSymbolicLink()) {
            wrong.push(`${id} has no link to tablespace ${oid}, so its data lies elsewhere`);
          }
        }
        return wrong;
      },
    };
  },
};

const sequence: Trap = {
  name: "values of a sequence that nothing was written for",
  set: ({ old, known, mark }) => {
    const name = `trap_sequence_${mark}`;
    // Each writes 32 values ahead: the first call in the tail waits, those after it have nothing to write.
    const call = async (server: Server): Promise<void> => {
      const client = await server.connect();
      const taken = client.query<{ n: string }>(`select nextval('${name}') as n`);
      await Promise.race([taken.then(({ rows }) => take(known, name, Number(rows[0]?.n))), sleep(100)]).catch(
        () => undefined,
      );
      taken.catch(() => undefined);
    };
    return {
      before: async () => {
        await old.sql(`create sequence ${name}`);
        for (let i = 0; i < 33; i++) {
          take(known, name, Number(await old.value(`select nextval('${name}')`)));
        }
      },
      tail: async () => {
        for (let i = 0; i < 6; i++) {
          await call(old);
        }
      },
      next: async (leader) => {
        for (let i = 0; i < 10; i++) {
          take(known, name, Number(await leader.value(`select nextval('${name}')`)));
        }
      },
      after: async () => [],
    };
  },
};

const idleReaders: Trap = {
  name: "idle readers on all followers, and DDL that they hold back",
  set: ({ old, servers, mark }) => {
    const table = `trap_read_${mark}`;
    const followers = servers.filter((server) => server !== old);
    const delay = async (value: string): Promise<void> => {
      for (const server of followers) {
        await server.configure(`max_standby_streaming_delay = ${value}`);
        await server.sql("select pg_reload_conf()");
      }
    };
    let readers: pg.Client[] = [];
    return {
      before: async () => {
        await old.sql(`create table ${table} as select generate_series(1, ${wanted}) as a`);
        await delay("40s");
        for (const server of followers) {
          await server.untilValue(`select count(*) from ${table}`, String(wanted));
        }
        readers = await Promise.all(followers.map((server) => server.connect()));
        for (const reader of readers) {
          await reader.query("begin");
          await reader.query(`select from ${table}`);
        }
        await old.sql(`alter table ${table} add column b int`);
      },
      next: async () => {
        for (const reader of readers) {
          await reader.end().catch(() => undefined);
        }
        await delay("10s");
      },
      after: () => rowsOf(old, table),
    };
  },
};

const stateFile: Trap = {
  name: "the state file of a prepared transaction is older than its record's replay",
  alone: true,
  set: ({ old, mark }) => {
    const [table, gid] = [`trap_file_of_prepared_${mark}`, `trap_${mark}`];
    return {
      before: async () => {
        await old.sql(`create table ${table} (a int)`);
        const client = await old.connect();
        await client.query("begin");
        await client.query(`insert into ${table} select generate_series(1, ${wanted})`);
        await old.sql("checkpoint");
        await old.sql("checkpoint");
        await client.query(`prepare transaction '${gid}'`);
      },
      after: () => finish(old, gid, table),
    };
  },
};

const preparedBeforeRestart: Trap = {
  name: "a transaction that was prepared before all were stopped in order, and committed after",
  alone: true,
  restart: true,
  set: ({ old, mark }) => {
    const [table, gid] = [`trap_restart_${mark}`, `trap_${mark}`];
    return {
      before: async () => {
        // A page that is written after the commit would bear witness to it.
        await old.configure("bgwriter_lru_maxpages = 0");
        await old.sql(`create table ${table} (a int)`);
        await old.sql(
          `begin; insert into ${table} select generate_series(1, ${wanted}); prepare transaction '${gid}'`,
        );
      },
      restarted: () => old.sql(`commit prepared '${gid}'`),
      after: async () => {
        await old.configure("bgwriter_lru_maxpages = 1000");
        await old.sql("select pg_reload_conf()");
        return rowsOf(old, table);
      },
    };
  },
};

export const traps: readonly Trap[] = [
  abortedThenPrepared,
  abortedThenOpen,
  fileNumbers,
  tablespace,
  sequence,
  idleReaders,
  stateFile,
  preparedBeforeRestart,
];
