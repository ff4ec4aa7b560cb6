// needs: postgres, active-record
// timeout: 30 minutes
/**
 * Ordinary operations of Django and Active Record must give on two shards what they give on one
 * PostgreSQL. The applications make their schemas and first rows, and then `quorate move` shards those unchanged.
 *
 * It needs python3 with pip and its registry, and Debian's ruby-activerecord and ruby-pg.
 */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";

const applications = [
  {
    name: "Django",
    command: ["python3", "django_app.py"],
    reference: "shop_plan",
    keys: ["shop_org=id", "shop_project=org_id", "shop_task=org_id", "shop_brief=org_id"],
  },
  {
    name: "Active Record",
    command: ["ruby", "active_record_app.rb"],
    reference: "tiers",
    keys: ["shops=id", "orders=shop_id", "items=shop_id"],
  },
] as const;

type Application = (typeof applications)[number];
type Operation = { readonly name: string; readonly result: unknown };

/** PYTHONPATH may name a directory that has the packages already. */
const packages = process.env["PYTHONPATH"] ?? (await mkdtemp(path.join(tmpdir(), "quorate-orms-")));
if (process.env["PYTHONPATH"] === undefined) {
  t.teardown(() => rm(packages, { recursive: true }));
  const install = [
    "-m",
    "pip",
    "install",
    "-q",
    "--no-compile",
    "--target",
    packages,
    "django~=5.2.0",
    "psycopg[binary]",
  ];
  await run("python3", install, { timeoutMs: 900_000 });
}

async function play(
  { command: [program, file] }: Application,
  url: string,
  part: string,
): Promise<Operation[]> {
  const { stdout } = await run(program, [path.join(import.meta.dirname, file), url, part], {
    env: { ...process.env, PYTHONPATH: packages },
    timeoutMs: 900_000,
  });
  return stdout.split("\n").flatMap((line) => (line === "" ? [] : [JSON.parse(line)]));
}

const plain = await startPostgres();
t.teardown(() => plain.stop());
const cluster = await ShardedCluster.start(t, { shards: 2 });
const urls = [cluster.url, `postgresql://postgres@127.0.0.1:${plain.port}/postgres`];
const playOnBoth = (application: Application, part: string) =>
  Promise.all(urls.map((url) => play(application, url, part)));

for (const application of applications) {
  await playOnBoth(application, "setup");
}
for (const move of [
  [...applications.map(({ reference }) => reference), "--reference"],
  applications.flatMap(({ keys }) => keys),
]) {
  await cluster.run("move", ...move);
  await cluster.run("workflow", "switch", "--max-pause", "60s");
  await cluster.run("workflow", "complete");
}

for (const application of applications) {
  await t.test(application.name, async (t) => {
    const [found = [], wanted = []] = await playOnBoth(application, "operate");
    t.ok(wanted.length > 20, `${wanted.length} operations`);
    for (const [at, operation] of wanted.entries()) {
      const { name, result } = operation;
      const fails = [result]
        .flat()
        .every((each) => typeof each === "object" && each !== null && "error" in each);
      t.equal(fails, name.startsWith("fails_"), `${name} does on one server what it is meant to`, { result });
      t.same(found[at], operation, name);
    }
  });
}
