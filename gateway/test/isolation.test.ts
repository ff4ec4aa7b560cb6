// needs: postgres
/** Hermitage's anomalies with their two rows on two shards, beside one PostgreSQL. It checks the table in docs/isolation.md. */
import { readFileSync } from "node:fs";
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

/** The number of a transaction, and its statement. */
type Step = readonly [number, string];

type Case = {
  readonly steps: readonly Step[];
  /** `read`: what each SELECT has given, and then both rows at the end. `commits`: how many have succeeded. */
  happened(read: readonly string[], commits: number): boolean;
};

const set = (id: number, value: number): string => `update test set value = ${value} where id = ${id}`;
const get = (id: number): string => `select value from test where id = ${id}`;
/** It finds the rows 5 and 7. */
const thirds = "select count(*) from test where value % 3 = 0";

/** `1 text`: a statement of the first transaction. */
const steps = (...texts: string[]): Step[] => texts.map((text) => [Number(text[0]) - 1, text.slice(2)]);

const cases: Readonly<Record<string, Case>> = {
  G0: {
    steps: steps(
      `1 ${set(1, 11)}`,
      `2 ${set(1, 12)}`,
      `1 ${set(2, 21)}`,
      "1 commit",
      `2 ${set(2, 22)}`,
      "2 commit",
    ),
    happened: (read) => /^(11,22|12,21)$/.test(read.join()),
  },
  G1a: {
    steps: steps(
      `1 ${set(1, 11)}`,
      `1 ${set(2, 21)}`,
      `2 ${get(1)}`,
      "1 rollback",
      `2 ${get(2)}`,
      "2 commit",
    ),
    happened: (read) => read.includes("11") || read.includes("21"),
  },
  G1b: {
    steps: steps(
      ...[`1 ${set(1, 101)}`, `1 ${set(2, 101)}`, `2 ${get(1)}`, `1 ${set(1, 11)}`, `1 ${set(2, 21)}`],
      ...["1 commit", `2 ${get(2)}`, "2 commit"],
    ),
    happened: (read) => read.includes("101"),
  },
  G1c: {
    steps: steps(`1 ${set(1, 11)}`, `2 ${set(2, 22)}`, `1 ${get(2)}`, `2 ${get(1)}`, "1 commit", "2 commit"),
    happened: ([first, second]) => first === "22" && second === "11",
  },
  OTV: {
    steps: steps(
      ...[`1 ${set(1, 11)}`, `1 ${set(2, 19)}`, `2 ${set(1, 12)}`, "1 commit", `3 ${get(1)}`],
      ...[`2 ${set(2, 18)}`, `3 ${get(2)}`, "2 commit", `3 ${get(2)}`, `3 ${get(1)}`, "3 commit"],
    ),
    happened: ([first, second, third, fourth]) =>
      (first === "11" && second === "20") || (third === "18" && fourth !== "12"),
  },
  PMP: {
    steps: steps(
      `1 ${thirds}`,
      "2 insert into test values (5, 30), (7, 42)",
      "2 commit",
      `1 ${thirds}`,
      "1 commit",
    ),
    happened: ([first, second], commits) => commits === 2 && first !== second,
  },
  P4: {
    steps: steps(
      ...[`1 ${get(1)}`, `2 ${get(1)}`, `1 ${get(2)}`, `2 ${get(2)}`, `1 ${set(2, 21)}`, `2 ${set(2, 21)}`],
      ...["1 commit", "2 commit"],
    ),
    happened: (_, commits) => commits === 2,
  },
  "G-single": {
    steps: steps(`1 ${get(1)}`, `2 ${set(1, 12)}`, `2 ${set(2, 18)}`, "2 commit", `1 ${get(2)}`, "1 commit"),
    happened: ([first, second]) => first === "10" && second === "18",
  },
  "G2-item": {
    steps: steps(
      ...[`1 ${get(1)}`, `1 ${get(2)}`, `2 ${get(1)}`, `2 ${get(2)}`, `1 ${set(1, 11)}`, `2 ${set(2, 21)}`],
      ...["1 commit", "2 commit"],
    ),
    happened: (_, commits) => commits === 2,
  },
  G2: {
    steps: steps(
      ...[
        `1 ${thirds}`,
        `2 ${thirds}`,
        "1 insert into test values (5, 30)",
        "2 insert into test values (7, 42)",
      ],
      ...["1 commit", "2 commit"],
    ),
    happened: (_, commits) => commits === 2,
  },
};

/** `waits`: how many sessions wait for a lock. */
type Database = { readonly clients: readonly pg.Client[]; waits(): Promise<number> };

async function outcomeOf({ clients, waits }: Database, begin: string, tried: Case): Promise<string> {
  const [first] = clients as [pg.Client];
  await first.query("delete from test; insert into test values (1, 10), (2, 20)");
  await Promise.all(clients.map((each) => each.query(begin)));
  const [read, errors]: [string[], Set<string | undefined>] = [[], new Set()];
  let [commits, running] = [0, 0];
  const run = async (client: pg.Client, text: string): Promise<void> => {
    const { command, rows } = await client.query<string[]>({ text, rowMode: "array" });
    commits += Number(command === "COMMIT");
    read.push(...rows.map(String));
  };
  for (const [who, text] of tried.steps) {
    running++;
    void run(clients[who] as pg.Client, text)
      .catch((error: unknown) => errors.add(codeOf(error)))
      .finally(() => running--);
    const rests = async () => running === 0 || running === (await waits());
    await poll(rests, { what: `${text} to end or to wait`, timeoutMs: 20_000, intervalMs: 2 });
  }
  await Promise.all(clients.map((each) => each.query("rollback")));
  await run(first, get(1));
  await run(first, get(2));
  const others = [...errors].filter((code) => !/^(0A000|40001|25P02)$/.test(code ?? ""));
  if (others.length > 0) {
    return `errors ${others}`;
  }
  return tried.happened(read, commits) ? "possible" : errors.has("0A000") ? "refused" : "no";
}

test("anomalies by isolation level", async (t) => {
  const { servers, client, onEach } = await startShards(t);
  const [home] = servers as [(typeof servers)[number]];
  await home.sql("create database plain");
  const waiting = "select from pg_locks where not granted";
  const admins = await Promise.all(servers.map((each) => each.connect()));
  const waits = async () =>
    (await Promise.all(admins.map((each) => each.query(waiting)))).reduce(
      (sum, { rows }) => sum + rows.length,
      0,
    );
  const three = (open: () => Promise<pg.Client>) => Promise.all([open(), open(), open()]);
  const plain = { clients: await three(() => home.connect("", "plain")), waits };
  const sharded = { clients: await three(client), waits };
  const table = "create table test (id int primary key, value int)";
  await plain.clients[0].query(table);
  await sharded.clients[0].query(`${table}; select quorate.shard_table('test', 'id')`);
  await sharded.clients[0].query("insert into test values (1), (2), (5), (7)");
  t.same(await onEach("select array_agg(id order by id) from test"), [
    [1, 7],
    [2, 5],
  ]);

  const level = (name: string) => `begin isolation level ${name}`;
  const columns = [
    [plain, level("read committed")],
    [sharded, level("read committed")],
    [plain, level("repeatable read")],
    [sharded, `${level("repeatable read")}; set local quorate.snapshot = always`],
    [sharded, level("repeatable read")],
    [plain, level("serializable")],
    [sharded, level("serializable")],
  ] as const;
  const page = readFileSync(new URL("../../docs/isolation.md", import.meta.url), "utf8");
  for (const [name, tried] of Object.entries(cases)) {
    const found: string[] = [];
    for (const [database, begin] of columns) {
      found.push(await outcomeOf(database, begin, tried));
    }
    const row = page.split("\n").find((line) => line.startsWith(`| ${name}: `));
    t.same(found, row?.split(/ *\| */).slice(2, -1), name);
  }
});
