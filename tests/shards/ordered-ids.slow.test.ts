// needs: postgres
/** An outbox is planned, moved and polled by id, while home's leader dies and a shard comes. */
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";

const patience = { timeoutMs: 240_000 };

test("ids that rise over all tenants", async (t) => {
  const cluster = await ShardedCluster.start(t, { nodes: 3, most: 3 });
  const config = { connectionString: cluster.url };
  await cluster.sql(`create table orgs (id int primary key);
    create table events (id bigserial primary key, org_id int not null references orgs, tx xid8 default pg_current_xact_id());
    create table notes (id serial primary key, org_id int not null references orgs);
    insert into orgs select generate_series(1, 12)`);
  let last = "0";

  /** One session inserts for the tenants in turn, and polls after each insert. */
  const polled = (count: number): Promise<number> =>
    withClient(config, async (client) => {
      let found = 0;
      for (let at = 0; at < count; at++) {
        await client.query("insert into events (org_id) values ($1)", [1 + (at % 12)]);
        const { rows } = await client.query("select id from events where id > $1 order by id", [last]);
        found += rows.length;
        last = rows.at(-1)?.id ?? last;
      }
      return found;
    });
  const finishWorkflow = async (): Promise<void> => {
    await cluster.run("workflow", "switch", "--max-pause", "60s");
    await cluster.run("workflow", "complete");
  };
  t.equal(await polled(24), 24, "before the move");

  const text = await cluster.run("shard", "plan", "--key", "org_id");
  t.match(text, /the plan orders events_id_seq, because a statement relies on id/);
  t.match(text, /only within each tenant: notes_id_seq\./);
  const file = path.join(cluster.dir, "plan.json");
  await writeFile(file, await cluster.run("shard", "plan", "--key", "org_id", "--json"));
  await t.rejects(cluster.run("move", "--plan", file, "--ordered", "nothing"), /can't order nothing/);
  const moved = await cluster.run("move", "--plan", file, "--ordered", "events_id_seq");
  t.match(moved, /events_id_seq +events.id +over all tenants\n.*notes_id_seq +notes.id +within each tenant/);
  await finishWorkflow();
  t.equal(await polled(120), 120, "on two shards");

  const home = cluster.shard("s1");
  const before = await home.leader();
  await home.killPostgres(before);
  await home.waitForLeader((id) => id !== before, patience.timeoutMs);
  await cluster.sql("select count(*) from events");
  t.equal(await polled(24), 24, "after home's leader has died");

  await cluster.run("reshard", "split", "s2", "--into", "s2,s3");
  await finishWorkflow();
  t.equal(await polled(24), 24, "with a new shard");
  const totals = await withClient(config, (client) =>
    client.query(
      "select count(distinct id)::int as ids, count(distinct tx)::int as transactions from events",
    ),
  );
  t.same(totals.rows, [{ ids: 192, transactions: 192 }]);

  const dump = path.join(cluster.dir, "dump");
  const leaveOut = ["--exclude-extension=quorate*", "--exclude-schema=quorate"];
  const programs = await binDirectory();
  await run(
    path.join(programs, "pg_dump"),
    ["-Fd", "--jobs=2", "-f", dump, ...leaveOut, cluster.url],
    patience,
  );
  const { stdout } = await run(
    path.join(programs, "pg_restore"),
    ["-a", "-t", "events", "-f", "-", dump],
    patience,
  );
  t.equal(stdout.match(/^\d+\t\d+\t\d+$/gm)?.length, 192, "pg_dump --jobs shares its snapshot");
});
