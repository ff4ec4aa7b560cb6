/**
 * npm test -- --suite trial: a real application goes through import, plan, move and an upgrade with migrations, and must
 * do on two shards what it does on one PostgreSQL. It is Bugsink, an error tracker whose tenants are projects.
 *
 * It needs Python 3.11 or later, with pip and its registry.
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";

/** Between them lie new tables, foreign keys and unique constraints, and migrations that fill and change rows. */
const [earlier, later] = ["2.1.3", "2.6.2"];
const timeoutMs = 900_000;

type Step = { readonly name: string; readonly result: unknown };

const dir = await mkdtemp(path.join(tmpdir(), "quorate-trial-"));
t.teardown(() => rm(dir, { recursive: true }));
for (const version of [earlier, later]) {
  const install = ["install", "-q", "--no-compile", "--target", path.join(dir, version)];
  await run("python3", ["-m", "pip", ...install, `bugsink==${version}`, "psycopg[binary]"], { timeoutMs });
}

async function play(version: string, url: string, round: number): Promise<Step[]> {
  const script = path.join(import.meta.dirname, "bugsink_trial.py");
  const env = { ...process.env, PYTHONPATH: path.join(dir, version) };
  const { stdout } = await run("python3", [script, url, String(round)], { env, timeoutMs });
  return stdout.split("\n").flatMap((line) => (line.startsWith('{"name"') ? [JSON.parse(line)] : []));
}

const [old, plain] = [await startPostgres(), await startPostgres()];
t.teardown(() => Promise.all([old.stop(), plain.stop()]));
for (const server of [old, plain]) {
  await server.sql("create role bugs login password 'secret'; create database bugs owner bugs");
}
const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 2 });
const urlOf = ({ port }: { readonly port: number }) => `postgresql://bugs:secret@127.0.0.1:${port}/bugs`;
const url = Object.assign(new URL(cluster.url), {
  username: "bugs",
  password: "secret",
  pathname: "bugs",
}).href;

let rounds = 0;
/** Gives how many migrations have run so far. */
async function compare(t: Test, title: string, version: string, own: string): Promise<number> {
  const round = ++rounds;
  const [found, wanted] = await Promise.all([play(version, own, round), play(version, urlOf(plain), round)]);
  await t.test(title, async (t) => {
    const answers = wanted
      .filter(({ name }) => /^(events for|pages)/.test(name))
      .flatMap(({ result }) => result);
    t.same([...new Set(answers)], [200], "on one server all requests work");
    for (const [at, step] of wanted.entries()) {
      t.same(found[at], step, step.name);
    }
  });
  return Number(wanted[0]?.result);
}

async function finishWorkflow(): Promise<void> {
  await cluster.run("workflow", "switch", "--max-pause", "60s");
  await cluster.run("workflow", "complete");
}

const planOf = async () => JSON.parse(await cluster.run("shard", "plan", "--database", "bugs", "--json"));
const eventsOn = async (shard: string, table: string): Promise<number> =>
  Number(
    await cluster.run(
      "psql",
      "--superuser",
      "--shard",
      shard,
      "--",
      "-d",
      "bugs",
      "-Atc",
      `select count(*) from ${table}`,
    ),
  );

await t.test("import, plan, move and the next release", async (t) => {
  const before = await compare(t, "on its old server", earlier, urlOf(old));
  await cluster.run("import", `postgresql://postgres@127.0.0.1:${old.port}/bugs`);
  await finishWorkflow();

  const plan = await planOf();
  t.match(plan, { verdict: "shard", tenant: { table: "projects_project" } });
  t.match(plan.tables, { events_event: { key: "project_id" }, issues_issue: { key: "project_id" } });
  await writeFile(path.join(dir, "plan.json"), JSON.stringify(plan));
  await cluster.run("database", "shard", "bugs");
  await cluster.run("move", "--plan", path.join(dir, "plan.json"));
  await compare(t, "while its tables move", earlier, url);
  await finishWorkflow();
  await compare(t, "on two shards", earlier, url);

  t.ok((await compare(t, "its next release", later, url)) > before + 10, "that has migrated");
  for (const table of ["events_event", "events_issueeventcountsperhour"]) {
    t.ok((await eventsOn("s1", table)) > 0 && (await eventsOn("s2", table)) > 0, `both shards have ${table}`);
  }
  t.match((await planOf()).tenant, { table: "projects_project" }, "the tenants stay");
});
