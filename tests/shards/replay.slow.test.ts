// needs: postgres
/** quorate shard replay on a real cluster: a log that passes, a file of SQL that doesn't, and an interruption. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { commandLine, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { type Test, test } from "tap";
import { valuesAt } from "./lib/growth.ts";

/** Both functions are declared although they need more than one key, which docs/shard-sql.md warns of. */
const schema = `
  create table tenants (id int primary key, spent int not null default 0);
  create table orders (id bigserial primary key, tenant_id int not null references tenants, amount int not null,
    token uuid default gen_random_uuid(), made timestamptz(0) default now());
  create table audit (what text, at timestamptz default clock_timestamp());
  insert into tenants select generate_series(1, 20);
  insert into orders (tenant_id, amount) select n, 10 from generate_series(1, 20) n;
  create function others(who int) returns bigint language plpgsql as
    $$ begin return (select count(*) from orders) - (select count(*) from orders where tenant_id = who); end $$;
  create function note() returns trigger language plpgsql as $$ begin insert into audit values ('deleted'); return null; end $$;
  create trigger note after delete on orders for each statement execute function note()`;

const plan = {
  tables: { tenants: { key: "id" }, orders: { key: "tenant_id" } },
  declare: { others: "who", note: null },
  despite: ["others", "note"],
};

const script = `\ufeff-- As an editor on Windows saves it
SELECT others(3);
BEGIN;
UPDATE tenants SET spent = 99;
DECLARE c CURSOR FOR SELECT * FROM tenants WHERE id = 3 FOR UPDATE;
FETCH c;
UPDATE tenants SET spent = 0 WHERE CURRENT OF c;
COMMIT;
DELETE FROM orders WHERE amount = 10;
`.replaceAll("\n", "\r\n");

function checkRemoved(t: Test, progress: string): void {
  const [, dir = ""] = /making copy 1 of 3, in (.*)/.exec(progress) ?? [];
  t.match(dir, /quorate-replay-/);
  t.notOk(existsSync(dir), "the copies are gone");
  const commands = readdirSync("/proc").map((pid) => commandLine(Number(pid)));
  t.same(
    commands.filter((each) => each.includes(dir)),
    [],
  );
}

/** The second session's update is logged before the commit that it waits for. */
async function record(cluster: TestCluster, url: string): Promise<void> {
  const spend = "update tenants set spent = spent + $2 where id = $1 returning spent";
  const isBlocked = async (): Promise<boolean> => {
    const sql = "select 'waits' from pg_locks where not granted";
    return (await quorate("psql", "--superuser", "--dir", cluster.dir, "--", "-Atc", sql)).stdout !== "";
  };
  await withClient(url, async (first) => {
    for (let tenant = 1; tenant <= 8; tenant++) {
      const insert = "insert into orders (tenant_id, amount) values ($1, $2) returning *";
      const [{ id }] = (await first.query(insert, [tenant, 5])).rows;
      await first.query("select amount from orders where tenant_id = $1 and id = $2", [tenant, id]);
    }
    await first.query(
      "insert into orders (tenant_id, amount) select id, 7 from tenants returning id, tenant_id",
    );
    await first.query("select id from tenants");
    await withClient(url, async (second) => {
      await first.query("begin");
      await first.query(spend, [3, 1]);
      const waiting = second.query(spend, [3, 10]);
      await poll(isBlocked, { what: "the second session to wait", timeoutMs: 60_000 });
      await first.query("commit");
      await waiting;
    });
  });
}

test("shard replay", async (t) => {
  const cluster = await TestCluster.start(t, { nodes: 1, backup: true });
  const url = (await done(t, cluster, "url")).trim();
  await done(t, cluster, "role", "create", "web");
  await valuesAt(url, `${schema}; grant select on tenants to web`);
  const files = t.testdir({
    "plan.json": JSON.stringify(plan),
    "script.sql": script,
    "other.json": '{"invoices": {"key": "id"}}',
  });
  const command = (file: string): string[] => [
    ...["shard", "replay", file],
    ...["--plan", path.join(files, "plan.json"), "--dir", cluster.dir],
  ];

  const contents = (): Promise<unknown[]> =>
    valuesAt(url, "select t::text from tenants t union all select o::text from orders o order by 1");

  await t.test("a recorded log passes, although sessions wait and ids, times and uuids differ", async (t) => {
    await done(t, cluster, "backup", "now");
    // After the backup's checkpoint, this logs the sequence ahead of its value.
    await valuesAt(url, "insert into orders (tenant_id, amount) values (1, 1)");
    const began = String((await valuesAt(url, "select clock_timestamp()::text"))[0]);
    await done(t, cluster, "cluster", "set", "log_statement=all");
    await record(cluster, url);
    await done(t, cluster, "cluster", "set", "--unset", "log_statement");
    const recorded = readFileSync(paths.postgresLog(cluster.dir, "n1"), "utf8");
    // The log doesn't show that session 1 has ended, so only the end of the replay releases its lock.
    const unreleased = [
      "[1] app@app LOG:  statement: begin; update tenants set spent = 5 where id = 4",
      "[2] app@app LOG:  statement: update tenants set spent = spent + 1 where id = 4",
      "[2] app@app LOG:  statement: select spent from tenants where id = 4",
      "[3] web@app LOG:  statement: select current_user, count(*) from tenants",
    ];
    const file = path.join(files, "postgres.log");
    writeFileSync(file, `${recorded}${unreleased.join("\n")}\n`);
    const before = await contents();
    const { code, stdout, stderr } = await quorate(...command(file), "--to-time", began);
    t.equal(code, 0, stdout + stderr);
    t.match(
      stdout,
      /\nPassed: \d+ statements and 3 tables had 0 different answers, 0 refusals, 0 different tables/,
    );
    t.match(stdout, /table public\.orders: .*random uuids in token/);
    t.match(stdout, /select id from tenants\n +the order of rows without ORDER BY/);
    t.match(stdout, /table public\.orders: .*ids that were drawn from a sequence/);
    t.notMatch(stdout, /failed on all copies/);
    t.notMatch(stdout, /never found a row/, "the copies draw the recorded ids");
    t.same(await contents(), before, "the original is unchanged");
    checkRemoved(t, stdout);
  });

  await t.test("a different answer, a refusal and a trigger's different write are reported", async (t) => {
    const { code, stdout, stderr } = await quorate(...command(path.join(files, "script.sql")), "--json");
    t.equal(code, 1, stderr);
    t.match(JSON.parse(stdout), {
      passed: false,
      statements: { different: 1, refused: 1, failed: 0 },
      differences: [{ line: 2, statement: "SELECT others(3)", reason: "other rows", plain: ["(46)"] }],
      refusals: [{ line: 7, sharded: [/^ERROR 0A000: .*CURRENT OF/] }],
      // The refused transaction is rolled back on all copies, so `tenants` is the same.
      tables: {
        differences: { length: 1, 0: { table: "public.audit", plain: ["1 row"], sharded: ["2 rows"] } },
      },
      doubts: { length: 0 },
    });
    checkRemoved(t, stderr);
  });

  await t.test("a plan of another database is refused before a copy is made", async (t) => {
    const other = ["--plan", path.join(files, "other.json")];
    const { code, stdout, stderr } = await quorate(...command(path.join(files, "script.sql")), ...other);
    t.same([code, stdout], [1, ""]);
    t.match(stderr, /the plan names tables that the database "app" doesn't have: invoices/);
  });

  await t.test("the copies are removed after Ctrl-C", async (t) => {
    const child = spawn(process.execPath, [quorateBin, ...command(path.join(files, "script.sql"))]);
    let output = "";
    child.stderr.on("data", (chunk) => {
      output += chunk;
    });
    createInterface(child.stdout).on("line", (line) => {
      output += `${line}\n`;
      if (line.startsWith("making copy 2")) {
        child.kill("SIGINT");
      }
    });
    t.same(await once(child, "close"), [1, null]);
    t.match(output, /the replay was interrupted/);
    checkRemoved(t, output);
  });
});
