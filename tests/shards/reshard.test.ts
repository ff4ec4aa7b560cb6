// needs: postgres
/**
 * Two real shards become three and two again, under transfers that count their errors. A shard's leader changes while
 * the rows are being followed. With QUORATE_EVERY_STEP they become four in between.
 */
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { accounts, Bank } from "./lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "./lib/books.ts";

const everyStep = process.env["QUORATE_EVERY_STEP"] !== undefined;

test("2 shards become more, and 2 again", async (t) => {
  const cluster = await ShardedCluster.start(t, { most: 5 });
  await cluster.run("node", "add", "--shard", "s2");
  await openBooks(cluster, accounts);
  const bank = new Bank(cluster.url, new Random(20));
  t.teardown(() => bank.stop());
  const order = async (verb: string): Promise<void> => {
    // The limit is for a busy machine.
    const said = await cluster.run("workflow", verb, ...(verb === "complete" ? [] : ["--max-pause", "9s"]));
    t.comment(/^reshard-app: .*/m.exec(said)?.[0]);
    await bank.progress();
  };
  const withRows = async (): Promise<string[]> => {
    const rows = await Promise.all(
      cluster.names.map((name) => cluster.query(name, "select from entries limit 1")),
    );
    return cluster.names.filter((_, at) => rows[at]?.length === 1);
  };

  const split = ["reshard", "split", "s2", "--into", "s2,s3"];
  t.match(
    await cluster.run(...split, "--dry-run"),
    /25 % of the keys of app go from s2 to s3\nthe switch of \d+ tables? will pause the database for less than 1 s/,
  );
  t.match(await cluster.try("reshard", "split", "s2", "--into", "s1,s3"), {
    code: 1,
    stderr: /s1 has a range/,
  });
  t.same(cluster.names, ["s1", "s2"], "neither has added a shard");
  await cluster.run(...split);
  t.match(
    await cluster.run(...split, "--throttle", "1GB"),
    /workflow switch/,
    "the same command again only watches",
  );
  t.match(await cluster.run("workflow", "show", "--json"), /"most_bytes_per_second": 1073741824/);
  t.match(await cluster.try("reshard", "balance"), { code: 1, stderr: /is under way/ });
  t.match(await cluster.try("shard", "add"), { code: 1, stderr: /a workflow moves rows/ });
  await cluster.run("switchover", "--to", "s2n2", "--shard", "s2");
  await cluster.run("workflow", "compare");
  t.match(await cluster.run("workflow", "switch", "--dry-run"), /the switch of [1-9]\d* tables? will pause/);
  const thereAndBack = async (): Promise<void> => {
    for (const verb of ["switch", "reverse", "switch", "complete"]) {
      await order(verb);
    }
  };
  const merge = async (kept: string, emptied: string): Promise<void> => {
    await cluster.run("reshard", "merge", `${kept},${emptied}`, "--into", kept);
    await order("switch");
    await order("complete");
    await cluster.run("shard", "remove", emptied);
  };
  await thereAndBack();
  t.same(await withRows(), ["s1", "s2", "s3"]);

  if (everyStep) {
    await cluster.run("reshard", "balance", "--into", "s1,s2,s3,s4");
    await thereAndBack();
    t.same(await withRows(), ["s1", "s2", "s3", "s4"]);
    await merge("s1", "s4");
  }
  await merge("s2", "s3");

  await cluster.run("reshard", "isolate", "7", "--into", "s5");
  await thereAndBack();
  t.same(await cluster.query("s5", "select id from accounts"), [{ id: 7 }]);
  t.match(await cluster.run("shard", "list"), /s5 +1 isolated key.*heaviest keys.*\napp +s5 [^\n]* 7\n?/s);
  const [owner] = await cluster.query<{ name: string }>(
    "s1",
    "select name from quorate.shards where more is not null",
  );
  await cluster.run("reshard", "merge", "s5", "--into", owner?.name ?? "");
  await order("switch");
  await order("complete");
  await cluster.run("shard", "remove", "s5");
  t.match(
    await cluster.run("shard", "list", "--seconds", "0"),
    /s1 +00000000-7fffffff .*\s+app +s2 +80000000-ffffffff \(50 %\)\s*$/,
  );

  await bank.progress();
  await bank.stop();
  t.same([...bank.errors], [], `no error in ${bank.committed} transfers`);
  t.same(mistakesIn(await readBooks(cluster), accounts, bank.told), []);
});
