// needs: postgres
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import t from "tap";

t.test("a role's old and new password both reach all shards until the old one is retired", async (t) => {
  const cluster = await ShardedCluster.start(t);
  const shown = async (...args: string[]): Promise<string> =>
    JSON.parse(await cluster.run(...args, "--json")).password;
  const countAt = (address: string, password: string, sql: string): Promise<number | null> => {
    const url = Object.assign(new URL(address), { username: "monitoring", password });
    return withClient(url.href, async (client) => (await client.query(sql)).rowCount);
  };
  const read = (password: string) => countAt(cluster.url, password, "select from halves");
  const direct = (password: string) => countAt(cluster.shard("s2").url("s2n1"), password, "select");

  const old = await shown("role", "create", "monitoring");
  await cluster.sql(`create table halves (id int); select quorate.shard_table('halves', 'id');
    insert into halves select generate_series(1, 20); grant select on halves to monitoring`);
  const fresh = await shown("secret", "rotate", "role:monitoring");
  t.same([await read(old), await direct(old), await read(fresh), await direct(fresh)], [20, 1, 20, 1]);

  await cluster.run("secret", "retire", "role:monitoring");
  await t.rejects(read(old), { code: "28P01" });
  await t.rejects(direct(old), { code: "28P01" });
  t.same([await read(fresh), await direct(fresh)], [20, 1]);
});
