// needs: postgres
/** Far foreign keys on real shards, through a move, its reverse, a new shard and a split. */
import { codeOf } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";

test("an application that shares rows between tenants moves to shards", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 1, most: 3 });
  await cluster.sql(`
    create table projects (id int primary key, org int not null);
    create table users (id int primary key, last_project int references projects on delete set null);
    create table guests (org int not null, project int references projects on delete cascade, primary key (org, project));
    create table tasks (id int primary key, org int not null, project int references projects on delete cascade);
    create table pins (project int references projects);
    insert into projects select n, n from generate_series(1, 20) n;
    insert into users select n, n from generate_series(1, 20) n;
    insert into guests select o, p from generate_series(1, 20) o, generate_series(1, 20) p;
    insert into tasks select n, n, n from generate_series(1, 20) n;
    insert into pins select generate_series(11, 20)`);

  /** The first value, or the SQLSTATE. */
  const outcome = (text: string): Promise<string | undefined> =>
    withClient(cluster.url, (client) =>
      client.query({ text, rowMode: "array" }).then(({ rows }) => String(rows[0]?.[0]), codeOf),
    );

  let deleted = 0;
  const checkKeys = async (when: string): Promise<void> => {
    await cluster.sql(`delete from projects where id = ${++deleted}`);
    const found = [
      await outcome("select count(*) from guests"),
      await outcome("select count(*) from guests join projects p on p.id = project"),
      await outcome("select count(last_project) from users"),
      await outcome(`insert into guests values (2, ${deleted})`),
      await outcome("update users set last_project = 31 - last_project where id > 10 returning true"),
      await outcome(`delete from projects where id = ${21 - deleted}`),
    ];
    const left = 20 - deleted;
    t.same(found, [20 * left, 20 * left, left, 23503, true, 23503].map(String), when);
  };
  const order = async (...kinds: string[]): Promise<void> => {
    for (const kind of kinds) {
      await cluster.run("workflow", kind, ...(kind === "complete" ? [] : ["--max-pause", "60s"]));
      await checkKeys(`after ${kind}`);
    }
  };

  const plan = `${t.testdir({
    "plan.json": JSON.stringify({
      tables: {
        projects: { key: "org" },
        guests: { key: "org" },
        tasks: { key: "org" },
        users: { reference: true },
      },
    }),
  })}/plan.json`;
  t.match(await cluster.try("move", "--plan", plan), {
    stderr: /"pins_project_fkey" .* could refer to a row/,
  });
  const shown = await cluster.run("move", "--plan", plan, "--far", "pins.pins_project_fkey");
  t.same(shown.match(/\w+(?= becomes far)/g), ["guests", "pins", "users"]);
  await checkKeys("before the switch");
  await cluster.sql("insert into tasks values (0, 2, 19)");
  await order("switch", "reverse", "switch", "complete");
  t.equal(await outcome("select count(*) from quorate.far_foreign_keys()"), "4");

  await cluster.run("reshard", "split", "s2", "--into", "s2,s3");
  await order("switch", "complete");
  await cluster.sql("alter table pins add note text; alter table guests add note text");
  await checkKeys("after a definition");
});
