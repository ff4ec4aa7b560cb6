// needs: postgres, other-majors
/** The short form. `npm test -- tests/in-place/machines.slow.test.ts` has machines, refusals and backups; `npm test -- tests/in-place/interrupted.slow.test.ts` has kills. */
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { ask, inPlace, judge, killNodes, runCommand, startWriter } from "./lib/in-place.ts";
import { nextAck } from "./lib/scenario.ts";

t.test(
  "three nodes go from PostgreSQL 17 to 18 while a client writes, though all processes die at the decision",
  async (test) => {
    const cluster = await TestCluster.start(test, { asMachines: false, major: 17 });
    const append = await startWriter(test, cluster);
    await ask(
      cluster,
      "grant select on quorate.followers to app; create view seen as select quorate.commit_lsn()",
    );
    const before = await cluster.picture();
    test.match((await quorate(...inPlace, "--dir", cluster.dir)).stdout, /blocks .* makes no backups/);

    await runCommand(cluster, "the switch");
    killNodes(cluster);
    await nextAck(append, 240_000);
    await cluster.waitUntilWhole();
    test.match(await done(test, cluster, ...inPlace), /already has PostgreSQL 18/);
    const after = await cluster.picture();
    test.ok(after.term > before.term);
    test.same(after.ruleset?.leaders, before.ruleset?.leaders, "the rules are the same");
    test.equal(
      await ask(
        cluster,
        "select count(*) from seen, quorate.followers where has_table_privilege('app', 'quorate.followers', 'select')",
      ),
      "2",
    );
    test.equal(await ask(cluster, "show data_checksums"), "on");
    test.equal(await ask(cluster, "select count(*) > 0 from pg_stat_statements"), true);
    test.equal(await ask(cluster, "select pg_stat_get_analyze_count('append_log'::regclass)"), "1");

    cluster.killPostgres(await cluster.leader());
    await judge(test, cluster, append, 18);
  },
);
