// needs: postgres
/** `quorate import` as a user runs it, from a single server into a real cluster whose leader changes meanwhile. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { codeOf, poll, run } from "@quorate/common";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import { test } from "tap";

const password = "hush-5f1c9a";

function argumentsOfAllProcesses(): string[] {
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .map((pid) => {
      try {
        return readFileSync(`/proc/${pid}/cmdline`, "utf8");
      } catch {
        return ""; // it has ended
      }
    });
}

test("check, import, switch, reverse, switch, complete", async (t) => {
  const [old, cluster] = await Promise.all([
    startPostgres({}, process.env["QUORATE_OLD_BIN"]),
    TestCluster.start(t, { asMachines: false, gateway: true }),
  ]);
  t.teardown(() => old.stop());
  await old.sql(`create role admin superuser login password '${password}';
    create role shop login password 'of the shop'; create database shop owner shop`);
  await old.sql(
    `set role shop; create table orders (id serial primary key, what text); create table visits (at timestamptz);
     insert into orders (what) select md5(n::text) from generate_series(1, 20000) n; create index on orders (what)`,
    "shop",
  );
  const url = `postgresql://admin:${password}@127.0.0.1:${old.port}/shop`;
  const said: string[] = [];
  const verb = async (...args: string[]): Promise<string> => {
    said.push(await done(t, cluster, ...args));
    return said.at(-1) ?? "";
  };
  const order = async (port: number): Promise<number | string | undefined> => {
    const client = new pg.Client({
      host: "127.0.0.1",
      port,
      user: "shop",
      password: "of the shop",
      database: "shop",
    });
    await client.connect();
    const inserted = client.query("insert into orders (what) values ('more') returning id");
    return inserted.then(({ rows }) => rows[0].id, codeOf).finally(() => client.end());
  };

  const blocked = await quorate("import", "check", url, "--dir", cluster.dir);
  t.equal(blocked.code, 1);
  const mend = /ALTER TABLE public\.visits REPLICA IDENTITY FULL;/.exec(blocked.stdout)?.[0];
  t.ok(mend, blocked.stdout + blocked.stderr);
  t.match(await quorate("import", url, "--dir", cluster.dir), { code: 1, stderr: /nothing was changed/ });
  const wrong = await quorate("import", "check", url.replace(password, `${password}x`), "--dir", cluster.dir);
  t.match(wrong, { code: 1, stdout: /password authentication failed/ });
  said.push(wrong.stdout, wrong.stderr);
  await old.sql(mend ?? "", "shop");
  const file = path.join(t.testdir(), "password");
  writeFileSync(file, `${password}\n`);
  const report = await verb(
    "import",
    "check",
    url.replace(`:${password}`, ""),
    "--password-file",
    file,
    "--json",
  );
  t.match(JSON.parse(report), { ok: true, source: { tables: 2 } });
  t.match(await verb("import", url, "--dry-run"), /import-shop would:/);
  t.match(await quorate("import", url, "--throttle", "500kB"), { stderr: /at least 1MB/ });
  t.match(await verb("workflow", "list"), /no workflows/);

  const importing = verb("import", url, "--throttle", "20MB");
  await poll(async () => (await old.sql("select count(*) from pg_publication", "shop")) === "1", {
    what: "the import to begin",
    timeoutMs: 60_000,
  });
  t.notOk(
    argumentsOfAllProcesses().some((each) => each.includes(password)),
    "no process shows the password",
  );
  await verb("switchover");
  t.match(await importing, /no differences/);
  await verb("workflow", "password", "--password-file", file);
  const stored = await run("grep", ["-rl", password, cluster.dir], { okCodes: [0, 1, 2] });
  t.equal(stored.stdout, "", "neither a table nor the WAL has the password, so no backup gets it");
  // The next leader must still be able to read it.
  await verb("secret", "rotate", "replication");

  const gateway = cluster.open.file.gateways[0]?.ports.any ?? 0;
  t.equal(await order(old.port), 20_001);
  t.match(JSON.parse(await verb("workflow", "show", "--json")), { most_bytes_per_second: 20 << 20 });
  await verb("workflow", "switch");
  t.same([await order(old.port), await order(gateway)], ["QR020", 20_002], "with its old password");
  // Followers copy a new slot late, unless they are told.
  await verb("switchover");
  t.type(await order(gateway), "number");
  await verb("workflow", "reverse");
  t.equal(
    await old.sql("select count(*) from orders", "shop"),
    "20003",
    "the way back survives a change of the leader",
  );
  t.type(await order(old.port), "number");
  await verb("workflow", "switch");
  t.match(await verb("workflow", "complete"), /stays closed for writes/);
  t.match(await verb("workflow", "complete", "import-shop"), /complete already\n.*stays closed/);
  t.equal(await order(old.port), "QR020");
  t.type(await order(gateway), "number");
  t.equal(await old.sql("select count(*) from pg_replication_slots"), "0");

  t.match(await quorate("database", "shard", "shop", "--dir", cluster.dir), {
    code: 1,
    stderr: /add --accept-limits/,
  });

  t.notMatch(said.join(), password);
  const logs = await run("grep", ["-rl", "--include=*.log", "--include=*.jsonl", password, cluster.dir], {
    okCodes: [0, 1],
  });
  t.equal(logs.stdout, "", "no log has the password");
});
