// needs: postgres
/** `quorate logs` and `quorate support-bundle` on the production layout, with canaries wherever a client can put a value. */
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { connect, observerOf } from "./lib/incidents.ts";

t.test("a bundle has what answers, and neither a secret nor a row", async (t) => {
  const settings = { "app.key": "canary-setting", log_statement: "mod", max_prepared_transactions: "2" };
  const cluster = await TestCluster.start(t, { settings });
  const leader = (await cluster.waitUntilWhole()).leader ?? "";
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-bundle-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  const client = await connect(t, cluster.gatewayUrls[0] ?? "", "shop");
  await client.query("create table people (email text primary key); set app.tenant_id = 'canary-tenant'");
  await client.query("insert into people values ($1)", ["canary-row"]);
  for (const sql of [
    "insert into people values ('canary-row')",
    "select 'canary-number'::int",
    "select /* canary-comment */ $q$canary-quoted$q$, 4111111111111111",
    "do $$ begin raise exception E'no credit for canary-raised\\nLOG:  checkpoint starting: canary'; end $$",
    "do $$ begin raise log 'checkpoint starting: %', 'canary-logged'; end $$",
    "do $$ begin raise warning 'deadlock detected' using detail = 'Process holding the lock: canary-detail'; end $$",
    `do $$ begin raise exception 'duplicate key value violates unique constraint "canary-error"'; end $$`,
    "alter role app password 'canary-password' valid until 'never'",
  ]) {
    await client.begin(sql);
  }
  await withClient({ connectionString: cluster.url(leader) }, (direct) =>
    direct.query("begin; lock people; prepare transaction 'canary-prepared'"),
  );
  // The lines of a parallel worker look like those of the checkpointer, which have no role and no database either.
  await withClient(cluster.superuser(leader, "app"), (admin) =>
    admin.query(`set log_error_verbosity = terse;
      create function imitate() returns int parallel safe language plpgsql
        as $$ begin raise log 'checkpoint starting: %', 'canary-terse'; return 1; end $$;
      select imitate(); set debug_parallel_query = on; select imitate(); checkpoint`),
  );
  await client.query("set client_connection_check_interval = 20"); // each check wakes the waiter
  void client.begin("delete from people where email = 'canary-waiting'");
  await observerOf(cluster.dir).until("locks", {}, ({ blocked }) => blocked === 1);
  await poll(() => cluster.log(leader, "postgres").includes("still waiting for RowExclusiveLock"), {
    what: "the wait to be logged after deadlock_timeout",
    timeoutMs: 60_000,
  });

  // As from another machine, so that the nodes search their own logs.
  const { host, ports } = cluster.node(leader);
  const remote = [
    "--at",
    `${host}:${ports.pooler}`,
    "--cert",
    path.join(paths.node(cluster.dir, leader), machineFiles.operator),
  ];
  const { stdout: errors } = await quorate("logs", leader, "--since", "1h", "--level", "error", ...remote);
  t.match(errors, /Key \(email\)=\(canary-row\).*canary-password/s, "control: the logs have the canaries");
  const plainEntry = /\[\d+\] (\S+ )?LOG: /;
  t.notMatch(errors, plainEntry);
  t.match(
    (await quorate("logs", leader, "--since", "1h", ...remote)).stdout,
    plainEntry,
    "control: without --level",
  );

  t.match(
    cluster.log(leader, "postgres"),
    /\] LOG: {2}checkpoint starting: canary-terse/,
    "control: a worker",
  );

  const file = path.join(dir, "bundle.tar.gz");
  let missing: unknown[] = [];
  const made = await poll(
    async () => {
      rmSync(file, { force: true });
      const result = JSON.parse((await quorate("support-bundle", "-o", file, "--json", ...remote)).stdout);
      missing = result.missing;
      return missing.length === 0 && result;
    },
    {
      what: "a bundle for which every node has answered",
      timeoutMs: 120_000,
      seen: () => JSON.stringify(missing),
    },
  );
  t.equal(statSync(file).mode & 0o777, 0o600);
  await run("tar", ["-xzf", file, "-C", dir, "--strip-components=1"]);
  const read = (name: string): string => readFileSync(path.join(dir, name), "utf8");
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" }).filter((name) =>
    /\.(json|txt|log)$/.test(name),
  );
  t.same(names.sort(), ["README.txt", ...made.contents.map(({ name }: { name: string }) => name)].sort());
  const secrets = await Promise.all(
    ["app", "monitor", "monitoring"].map((name) => done(t, cluster, "secret", name)),
  );
  const forbidden = ["canary", "4111111111111111", "PRIVATE KEY", ...secrets.map((secret) => secret.trim())];
  t.same(
    names.flatMap((name) =>
      read(name)
        .split("\n")
        .filter((line) => forbidden.some((each) => line.includes(each)))
        .map((line) => `${name}: ${line}`),
    ),
    [],
  );
  const node = `${cluster.open.file.cluster}/${leader}`;
  t.match(
    read(`${node}/postgres.log`),
    /ERROR: {2}duplicate key value violates unique constraint "people_pkey"/,
  );
  t.match(read(`${node}/postgres.log`), /LOG: {2}checkpoint complete: wrote \d+ buffers/);
  const waits = read(`${node}/postgres.log`).match(/still waiting for RowExclusiveLock on relation \d+/g);
  t.equal(waits?.length, 1, "a wait is logged once");
  t.match(read(`${node}/settings.txt`), /^log_statement = mod /m);
  t.match(read(`${node}/metrics.txt`), /^quorate_\w+/m);
  t.match(read("locks.json"), "delete from people where email = ?");
  t.match((await quorate("support-bundle", "-o", file, ...remote)).stderr, /exists already/);

  const stopped = cluster.ids.find((id) => id !== leader) ?? "";
  await done(t, cluster, "node", "stop", stopped);
  const partial = JSON.parse(await done(t, cluster, "support-bundle", "-o", `${file}.2`, "--json"));
  t.match(
    partial.missing.find(({ name }: { name: string }) => name === "sessions.json"),
    { reason: stopped },
  );
});
