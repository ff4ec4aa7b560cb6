/** The one scenario for every provider: create, role, setting, add node, restart, backup, restore. */
import { messageOf, poll } from "@quorate/common";
import type { Test } from "tap";

/** As the application, behind the one address. Returns the values of all rows. */
export type Sql = (text: string) => Promise<unknown[]>;

/** Each method does what a user of that provider would do, and returns when it is done. */
export interface Deployed {
  /** Home first. Empty without shards. */
  readonly shards: readonly string[];
  readonly sql: Sql;
  /** The command line. It must succeed. Returns what it prints. */
  run(...words: string[]): Promise<string>;
  /** Default: by the command line. */
  createRole?(name: string): Promise<unknown>;
  set?(name: string, value: string): Promise<unknown>;
  backUp?(): Promise<unknown>;
  /** One more in each shard. */
  addNodes(): Promise<unknown>;
  /** A new cluster, from the backups alone. */
  restore(): Promise<Sql>;
}

type Status = {
  readonly ruleset: { readonly cohort: string[] } | null;
  readonly leader: string | null;
  readonly nodes: { readonly id: string; readonly streaming: boolean }[];
};

/** For what a cluster does by itself a moment later. A timeout names the last error. */
export function eventually<T>(what: string, probe: () => Promise<T | false>): Promise<T> {
  let problem = "no error";
  const attempt = () =>
    probe().catch((error: unknown) => {
      problem = messageOf(error);
      return false as const;
    });
  return poll(attempt, { what, timeoutMs: 300_000, intervalMs: 1_000, seen: () => problem });
}

/** The options that name each shard. */
export const eachShard = ({ shards }: Pick<Deployed, "shards">): string[][] =>
  shards.length === 0 ? [[]] : shards.map((name) => ["--shard", name]);

/** Of each shard, once all its nodes count and work. */
function cohorts(deployed: Deployed): Promise<string[][]> {
  const cohortOf = async (shard: string[]): Promise<string[] | false> => {
    const { ruleset, leader, nodes }: Status = JSON.parse(await deployed.run("status", "--json", ...shard));
    const isWhole = nodes.every(({ id, streaming }) => id === leader || streaming);
    return isWhole && ruleset?.cohort.length === nodes.length && ruleset.cohort;
  };
  return Promise.all(eachShard(deployed).map((shard) => eventually("a whole cohort", () => cohortOf(shard))));
}

/** The value on each node of each shard. */
async function onEachNode(deployed: Deployed, sql: string): Promise<string[]> {
  const values: string[] = [];
  const all = await cohorts(deployed);
  for (const [at, shard] of eachShard(deployed).entries()) {
    for (const id of all[at] ?? []) {
      values.push(
        (await deployed.run("psql", ...shard, "--node", id, "--superuser", "--", "-XAtc", sql)).trim(),
      );
    }
  }
  return values;
}

async function expectOnEachNode(t: Test, deployed: Deployed, sql: string, wanted: string): Promise<void> {
  const probe = async (): Promise<boolean> => {
    const values = await onEachNode(deployed, sql);
    if (values.length === 0 || values.some((value) => value !== wanted)) {
      throw new Error(`the nodes say ${JSON.stringify(values)}`);
    }
    return true;
  };
  await t.resolves(eventually(`${wanted} on each node`, probe), `${sql}: ${wanted} on each node`);
}

const rowsPerStep = 20;
const ordersSql = "select count(*)::int, sum(id)::int from orders";
const roleSql = "select count(*) from pg_roles where rolname = 'reporter'";

/** Each step ends with new rows. All of them must be in the restored cluster. */
export async function playScenario(test: Test, create: () => Promise<Deployed>): Promise<void> {
  const deployed = await create();
  const { sql, run, shards } = deployed;
  let rows = 0;
  const expected = (): number[] => [rows, (rows * (rows + 1)) / 2];
  const step = (name: string, work: (t: Test) => Promise<unknown>) =>
    test.test(name, async (t) => {
      await work(t);
      const values = Array.from({ length: rowsPerStep }, () => `(${++rows})`);
      await sql(`insert into orders values ${values.join()}`);
      t.same(await sql(ordersSql), expected(), "it has every row");
    });

  await step("create", async (t) => {
    await eventually("the first login", () => sql("select 1"));
    await sql("create table orders (id int primary key)");
    if (shards.length > 0) {
      await sql("select quorate.shard_table('orders', 'id')");
    }
    await expectOnEachNode(t, deployed, roleSql, "0");
  });

  await step("role", async (t) => {
    await (deployed.createRole?.("reporter") ?? run("role", "create", "reporter"));
    await expectOnEachNode(t, deployed, roleSql, "1");
  });

  await step("setting", async (t) => {
    await (deployed.set?.("work_mem", "7MB") ?? run("cluster", "set", "work_mem=7MB"));
    await expectOnEachNode(t, deployed, "show work_mem", "7MB");
  });

  await step("add node", async (t) => {
    const wanted = (await cohorts(deployed)).map(({ length }) => length + 1);
    await deployed.addNodes();
    const haveGrown = async () =>
      String((await cohorts(deployed)).map(({ length }) => length)) === String(wanted);
    await t.resolves(eventually(`cohorts of ${wanted}`, haveGrown), "each cohort has one more node");
    await expectOnEachNode(t, deployed, "show work_mem", "7MB");
    await expectOnEachNode(t, deployed, roleSql, "1");
  });

  await step("restart", async (t) => {
    const starts = () => onEachNode(deployed, "select pg_postmaster_start_time()");
    const before = await starts();
    for (const shard of eachShard(deployed)) {
      await run("cluster", "restart", ...shard);
    }
    const after = await starts();
    t.equal(after.length, before.length);
    t.same(
      after.filter((start) => before.includes(start)),
      [],
      "each Postgres has a new start",
    );
  });

  await test.test("backup and restore", async (t) => {
    // A new cluster may be making its first backup.
    await (deployed.backUp?.() ?? eventually("a backup", () => run("backup", "now").then(() => true)));
    const inCopy = await deployed.restore();
    t.same(await eventually("the copy's rows", () => inCopy(ordersSql)), expected());
    t.same(await inCopy("select count(*)::int from pg_roles where rolname = 'reporter'"), [1]);
    await inCopy(`insert into orders values (${rows + 1})`);
    t.same(await sql(ordersSql), expected(), "the copy is a cluster of its own");
  });
}
