// needs: postgres
/**
 * `npm start`, and what the README and the start pages tell to type next. Only ports are changed.
 * tests/machines.slow.test.ts types the commands for three machines.
 */
import { freePort, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { restored, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { blocksOf, commandsOf } from "./lib/pages.ts";

test("the first steps", async (t) => {
  const cluster = await TestCluster.prepare(t);
  const env = {
    QUORATE_DIR: cluster.dir,
    PATH: `${repoRoot}/node_modules/.bin:${process.env["PATH"]}`,
    PGPASSWORD: "secret",
    no_proxy: "*",
    npm_config_offline: "true",
    npm_config_update_notifier: "false",
  };
  /** Returns what it has printed, and rejects if it fails. */
  const type = async (script: string, input = ""): Promise<string> =>
    (await run("bash", ["-ec", script], { cwd: repoRoot, env, input, timeoutMs: 240_000 })).stdout;

  await t.test("README.md", async (t) => {
    const [start, tests] = commandsOf("README.md", "Quorate");
    t.equal(tests, "npm test", "which has started this file");
    const said = await type(`${start} -- --detach --base-port ${cluster.basePort}`);
    t.match(said, /postgresql:\/\/app:.*http:\S+#login=/s, "a connection string and a link");
    await cluster.waitUntilWhole();

    const typed = await type(commandsOf("README.md", "Kill the leader").join("\n"));
    t.match(typed, /^n1: killed$/m);
    t.match(typed, /^ +1000 INSERT 0 1$/m, "the client got no error");
    t.match(typed, /^1000$/m, "each insert was stored once");
    t.match(await type("npx quorate status"), /leader n\d/);
    await cluster.waitUntilWhole();
  });

  await t.test("docs/rest.md", async (t) => {
    const [page, heading, port] = ["docs/rest.md", "Switch it on", await freePort()];
    const [on, ...requests] = commandsOf(page, heading);
    t.match(await type(`${on} --set port=${port}`), new RegExp(`app at https://127.0.0.1:${port}$`, "m"));
    const sql = blocksOf(page, heading).find(({ language }) => language === "sql")?.text;
    await type("quorate psql -- -v ON_ERROR_STOP=1", sql);
    const answer = await type(
      [`cd '${t.testdir()}'`, ...requests].join("\n").replaceAll(":3000", `:${port}`),
    );
    t.same(JSON.parse(answer), [{ id: 1, task: "try REST" }]);
  });

  await t.test("docs/import.md", async (t) => {
    const old = await startPostgres();
    t.teardown(() => old.stop());
    await old.sql("create role admin superuser login password 'secret'; create database shop");
    await old.sql(
      `create table orders (id int primary key); insert into orders values (7);
       create schema vault; create table vault.keys (id int primary key);
       create schema auth; create table auth.users (id int primary key);
       create extension citext; update pg_extension set extname = 'rds_tools' where extname = 'citext'`,
      "shop",
    );
    const lines = ["1. Check", "2. Import"].flatMap((heading) => commandsOf("docs/import.md", heading));
    const typed = lines.map((line) => line.replace(":15432/", `:${old.port}/`));
    const [url = ""] = /postgresql:\S+/.exec(typed.join("\n")) ?? [];
    for (const line of commandsOf("docs/import.md", "Leave things out")) {
      t.match(await type(`${line.replace("URL", url)} --dry-run`), /import-shop would:/, line);
    }
    await old.sql("drop extension rds_tools", "shop");
    t.match(await type(typed.join("\n")), /no differences/);
    const copy = cluster.superuser(await cluster.leader(), "shop");
    t.same((await withClient(copy, (client) => client.query("table orders"))).rows, [{ id: 7 }]);
  });

  await t.test("a restore has what was committed after the first backup", async (t) => {
    await waitForBackups(cluster, "the first backup", ({ last }) => last ?? undefined);
    await type("quorate psql -- -v ON_ERROR_STOP=1", "create table kept as select 42 as answer");
    const copy = await restored(t, cluster, ["latest"]);
    const { rows } = await withClient(copy.url(await copy.leader()), (client) => client.query("table kept"));
    t.same(rows, [{ answer: 42 }]);
  });
});
