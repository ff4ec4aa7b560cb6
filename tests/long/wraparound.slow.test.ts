// needs: postgres
/** Transaction ids and multixact ids run out. `status` names what holds vacuum back, and its commands work. */
import { guardedGet } from "@quorate/common";
import { accessOf } from "@quorate/control/deployment/deployment.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";
import { sqlAt, untilItSays, untilItWorks } from "../lib/filling.ts";
import { createSkippers } from "../lib/shortages.ts";

/** Such an id is the first of its page in every log, so PostgreSQL makes that page. */
const step = 2 ** 20;

await t.test("wraparound", { timeout: 900_000 }, async (t) => {
  const cluster = await TestCluster.start(t, {
    nodes: 1,
    zones: "a",
    settings: { autovacuum_naptime: "1s" },
  });
  const [sql, asSuperuser] = [sqlAt(cluster.gatewayUrls[0] ?? ""), sqlAt(cluster.superuser("n1"))];
  await createSkippers(cluster.bin, cluster.dir, asSuperuser);
  await sql("create table kept (n int); insert into kept values (1)");
  const skipTo = async (steps: number): Promise<void> => {
    await asSuperuser(`select skip_xids(${steps * step})`);
    await asSuperuser("select pg_current_xact_id()");
  };
  const status = async (): Promise<string> => (await quorate("status", "--dir", cluster.dir)).stdout;
  const follow = async (said: string): Promise<void> => {
    const [, statement = ""] = /"quorate psql --superuser --node n1": (SELECT .*?;)/.exec(said) ?? [];
    const ran = await quorate(
      "psql",
      "--dir",
      cluster.dir,
      "--superuser",
      "--node",
      "n1",
      "--",
      "-c",
      statement,
    );
    t.match(ran, { code: 0 }, statement);
  };
  const metric = async (name: string): Promise<number> => {
    const { host, ports } = cluster.node("n1");
    const { tls } = accessOf(cluster.open);
    const token = (await quorate("secret", "monitoring", "--dir", cluster.dir)).stdout.trim();
    const ask = { host, port: ports.http, path: "/metrics", tls, token, timeoutMs: 60_000 };
    return Number(new RegExp(`^${name}\\S* (\\S+)`, "m").exec((await guardedGet(ask)).body)?.[1]);
  };
  const forget = async (): Promise<void> => {
    const forgotten = new pg.Client(cluster.url("n1"));
    await forgotten.on("error", () => undefined).connect();
    await forgotten.query("begin; select from kept for share");
  };

  await forget();
  await skipTo(600);
  const early = await untilItSays(/CHECK FAILED on n1: wraparound/, status);
  t.match(
    early,
    /629,\d+,\d+ transaction ids old, so writes will fail after 1,51.* held back by session \d+ of app/,
  );
  t.ok((await metric("quorate_xid_age")) > 6e8);
  await follow(early);
  await untilItSays(/^(?!.*CHECK FAILED)/s, status);

  await asSuperuser("select pg_create_logical_replication_slot('forgotten', 'pgoutput')");
  await skipTo(600 + 2_040);
  await asSuperuser(`select skip_xids(${(600 + 2_046) * step})`);
  await t.rejects(sql("insert into kept values (2)"), { code: "54000" });
  await done(t, cluster, "node", "restart", "n1");
  const stopped = await untilItSays(/CHECK FAILED on n1: wraparound/, status);
  t.match(stopped, /so WRITES FAIL\. Vacuum is held back by the replication slot 'forgotten' on n1/);
  t.same(
    await sql("select n from kept"),
    [{ n: 1 }],
    "after a restart there is a leader, and logins and reads work",
  );
  await follow(stopped);
  const [, vacuum = "", database] =
    /Then run (VACUUM .*?;) as a superuser in database "(\w+)"/.exec(stopped) ?? [];
  await sqlAt(cluster.superuser("n1", database))(vacuum);
  await untilItWorks(sql, "insert into kept values (2)");
  await untilItSays(/^(?!.*CHECK FAILED)/s, status);

  await forget();
  await asSuperuser(`select skip_multixacts(${700 * step})`);
  await skipTo(600 + 2_050);
  const ofMultixacts = await untilItSays(/multixact ids old.* held back by session \d+ of app/, status);
  t.ok((await metric("quorate_multixact_age")) > 7e8);
  await follow(ofMultixacts);
  await untilItSays(/^(?!.*CHECK FAILED)/s, status);
});
