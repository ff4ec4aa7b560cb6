/** Application loads whose acknowledgements are checked: each turn writes a unit that must be there whole or not at all. */
import pg from "pg";
import { type Load, runEach } from "./load.ts";
import type { Found } from "./units.ts";

/** `query` returns the id of each unit of which anything is there, and whether it is whole. */
async function found(client: pg.Client, query: string): Promise<Map<number, Found>> {
  const { rows } = await client.query<[number, boolean]>({ text: query, rowMode: "array" });
  return new Map(rows.map(([id, isWhole]) => [id, isWhole ? "all" : "part"]));
}

/** Of a table with the columns `unit` and `n`, in which a whole unit has exactly these numbers. */
function rowsIn(table: string, numbers: readonly number[]): NonNullable<Load["units"]> {
  const whole = `count(*) = ${numbers.length} and sum(n) = ${numbers.reduce((sum, n) => sum + n, 0)}`;
  return {
    find: (client) => found(client, `select unit, ${whole} from ${table} group by unit`),
    removeBelow: (client, id) => client.query(`delete from ${table} where unit < ${id}`),
  };
}

const upTo = (count: number): number[] => Array.from({ length: count }, (_, index) => index + 1);

/** PostgreSQL lists 64 subtransactions of a session in shared memory. With more, every snapshot is overflowed. */
const savepoints = upTo(100);
const isKept = (n: number): boolean => n % 10 !== 0;

const longTransactions: Load = {
  name: "long transactions with 100 savepoints",
  pauseMs: 300,
  schema: [
    "create table if not exists parents (id int primary key, visits int not null default 0)",
    "insert into parents select generate_series(0, 9) on conflict do nothing",
    "create table if not exists steps (unit int, n int, parent int references parents, primary key (unit, n))",
  ],
  units: rowsIn("steps", savepoints.filter(isKept)),
  turn: async ({ client, id, linger, expect }) => {
    // The foreign key locks rows that the load "multixacts" updates, so its multixacts have open members.
    const steps = savepoints.map(
      (n) =>
        `savepoint s; insert into steps values (${id}, ${n}, ${n % 10}); ${isKept(n) ? "" : "rollback to s; "}release s`,
    );
    await client.query("begin");
    await client.query(steps.join("; "));
    await linger(2_000, 9_000);
    // A transaction that has failed answers COMMIT with ROLLBACK.
    expect((await client.query("commit")).command === "COMMIT" ? "all" : "none");
  },
};

/** The name of a prepared transaction says how it is to end, so that a later turn can finish it. */
const finishPrepared = (client: pg.Client): Promise<void> =>
  runEach(
    client,
    `select format('%s prepared %L', split_part(gid, ' ', 2), gid) from pg_prepared_xacts where gid like 'torture %'`,
  );

const preparedTransactions: Load = {
  name: "prepared transactions",
  pauseMs: 1_000,
  schema: ["create table if not exists prepared (unit int, n int, primary key (unit, n))"],
  units: rowsIn("prepared", upTo(80)),
  tidy: finishPrepared,
  turn: async ({ client, id, random, linger, expect }) => {
    const end = random.chance(0.25) ? "rollback" : "commit";
    const insert = (n: string): string => `insert into prepared select ${id}, ${n}`;
    await client.query("begin");
    await client.query(
      random.chance(0.3)
        ? upTo(80)
            .map((n) => `savepoint s; ${insert(String(n))}; release s`)
            .join("; ")
        : insert("generate_series(1, 80)"),
    );
    const { command } = await client.query(`prepare transaction 'torture ${end} ${id}'`);
    expect(command === "PREPARE" && end === "commit" ? "all" : "none");
    await linger(500, 3_000);
    await client.query(`${end} prepared 'torture ${end} ${id}'`);
  },
};

/** Far above the ids that PostgreSQL gives out in a run. */
const firstObject = 1_000_000_000;
const half = (id: string): string => `convert_to(repeat(md5((${id})::text), 500), 'UTF8')`;

const largeObjects: Load = {
  name: "large objects",
  pauseMs: 3_000,
  schema: [],
  units: {
    find: (client) =>
      found(
        client,
        `select id, lo_get(oid) = ${half("id")} || ${half("-id")}
           from pg_largeobject_metadata, lateral (select oid::int - ${firstObject} as id) as unit`,
      ),
    removeBelow: (client, id) =>
      client.query(`select lo_unlink(oid) from pg_largeobject_metadata where oid < ${firstObject + id}`),
  },
  turn: async ({ client, id, linger, expect }) => {
    await client.query("begin");
    await client.query(`select lo_from_bytea(${firstObject + id}, ${half(String(id))})`);
    await linger(0, 500);
    await client.query(`select lo_put(${firstObject + id}, 16000, ${half(String(-id))})`);
    expect((await client.query("commit")).command === "COMMIT" ? "all" : "none");
  },
};

type CopyConnection = { sendCopyFromChunk(chunk: Buffer): void; endCopyFrom(): void };

/** The driver refuses COPY FROM STDIN unless the query handles the server's request for data. */
function copyIn(client: pg.Client, table: string, text: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const query = new pg.Query(`copy ${table} from stdin`, (error) => (error ? reject(error) : resolve()));
    const handleCopyInResponse = (connection: CopyConnection): void => {
      connection.sendCopyFromChunk(Buffer.from(text));
      connection.endCopyFrom();
    };
    client.query(Object.assign(query, { handleCopyInResponse }));
  });
}

const bulkRows = upTo(2_000);

const bulkLoads: Load = {
  name: "bulk loads with COPY",
  pauseMs: 6_000,
  schema: ["create table if not exists bulk (unit int, n int, note text)"],
  units: rowsIn("bulk", bulkRows),
  turn: async ({ client, id, expect }) => {
    await copyIn(client, "bulk", bulkRows.map((n) => `${id}\t${n}\trow ${n} of load ${id}\n`).join(""));
    expect("all");
  },
};

export const checkedLoads: readonly Load[] = [
  longTransactions,
  preparedTransactions,
  largeObjects,
  bulkLoads,
];
