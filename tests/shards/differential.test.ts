// needs: postgres
/**
 * The same random requests go through the gateway to shards, and to one plain PostgreSQL. The answers, and the tables
 * afterwards, must be the same (S5). Refusals are counted and listed.
 * QUORATE_STATEMENTS: default 4,000. QUORATE_SHARDS: default 3. QUORATE_SEED: of the first 400 statements.
 * `npx node tests/shards/lib/campaign.ts` is for long runs.
 */
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { firstDifference } from "./lib/compare.ts";
import { fuzz } from "./lib/fuzz.ts";
import { simple } from "./lib/random-requests.ts";
import { describeTally, newTally } from "./lib/tally.ts";
import { refusalsByTenant } from "./lib/tenants.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const statements = setting("STATEMENTS", 4_000);

test("shards answer as one PostgreSQL does", async (t) => {
  const server = await startPostgres({ jit: "off", log_min_messages: "fatal" });
  t.teardown(() => server.stop());
  const cluster = await ShardedCluster.start(t, { shards: setting("SHARDS", 3) });
  const databases = {
    sharded: { connectionString: cluster.url },
    plain: { host: server.socket, port: server.port, user: "postgres" },
  };
  const { differences, tally } = await fuzz(databases, {
    firstSeed: setting("SEED", 1),
    statements,
    shrinkTries: 100,
  });
  t.comment(describeTally(tally));
  t.same(differences, []);
  const { succeeded = 0, refused = 0 } = tally.counts;
  t.ok(succeeded > statements / 2 && refused < statements / 10, "most statements ran");
  t.same(await cluster.prepared(), [], "nothing is left prepared");
  const tenants = await refusalsByTenant(databases, setting("SEED", 1), statements / 16);
  t.same(tenants.differences, [], "no refusal depends on the tenant's shard");
  t.ok(tenants.refused > 0, "control: some statements are refused");
  const random = simple("UPDATE customers SET n = 1e9 * random()");
  const control = await firstDifference(
    databases,
    [simple("INSERT INTO customers VALUES (1)"), random],
    newTally(),
  );
  t.match(control?.request.commands[0]?.sql, /^COPY shop.customers/, "control: other contents are found");
  const raise = `DO $$ BEGIN IF current_setting('quorate.map', true) <> '' THEN
    RAISE serialization_failure USING MESSAGE = 'a function needs a shard on which this transaction has no snapshot';
    END IF; END $$`;
  const atLevel = (level: string) =>
    firstDifference(
      databases,
      [simple(`BEGIN ISOLATION LEVEL ${level}`), simple(raise), simple("ROLLBACK")],
      newTally(),
    );
  t.equal(await atLevel("REPEATABLE READ"), undefined, "a missed snapshot is allowed above READ COMMITTED");
  t.equal((await atLevel("READ COMMITTED"))?.at, 1, "control: it is found in READ COMMITTED");
  for (const [what, text] of Object.entries({
    "a refusal of an ordinary statement": "UPDATE seats SET n = length(set_config('app.x', 'a', true))",
    "another message": "SELECT current_user::text::int",
    "another notice": "DO 'BEGIN RAISE NOTICE ''%'', current_user; END'",
    "another reported setting":
      "DO 'BEGIN PERFORM set_config(''application_name'', current_user, false); END'",
  })) {
    t.equal(
      (await firstDifference(databases, [simple(text)], newTally()))?.at,
      0,
      `control: ${what} is found`,
    );
  }
});
