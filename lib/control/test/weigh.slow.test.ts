// needs: postgres
import { startShards } from "@quorate/lab/servers/shards.ts";
import { heaviestKey, sumOf } from "@quorate/sharding/weights.ts";
import { test } from "tap";
import { Sessions } from "../src/shards/sessions.ts";
import { weighSize } from "../src/shards/weigh.ts";

test("the rows of tables that follow a parent count for their key", async (t) => {
  const shards = await startShards(t, 1);
  const app = await shards.client();
  await app.query(`
    create table users (id int primary key, "Team" text not null); select quorate.shard_table('users', 'Team');
    create table posts (id bigint primary key, author int not null references users);
    create table replies (post int not null references posts, body text)`);
  await app.query(`insert into users select n, 'team ' || n % 10 from generate_series(0, 99) n;
    insert into posts select n, n % 100 from generate_series(0, 999) n;
    insert into replies select n % 100 * 10 + 7, repeat('x', 1000) from generate_series(1, 1000) n`);
  await using sessions = new Sessions();
  const client = await sessions.open(
    { socketDirectory: shards.servers[0]?.socketDirectory ?? "", port: 5432 },
    "app",
  );
  const { keys, total } = await weighSize(client);
  t.equal(Math.round((100 * sumOf(keys)) / total), 100, "all bytes have a key");
  t.match(heaviestKey(keys), { text: "team 7" });
  t.ok(Number(heaviestKey(keys)?.share) > 0.9);
});
