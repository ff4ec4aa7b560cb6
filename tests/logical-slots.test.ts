// needs: postgres
/**
 * A program that streams logical changes goes on at every next leader: nothing is missing, and what comes
 * again is the end of what it had already got. Also when an ex-leader comes back with the slot that it made itself.
 */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { LogicalReplicationService, type Pgoutput, PgoutputPlugin } from "pg-logical-replication";
import t from "tap";

const slot = "cdc";

/** Streams from the slot on the leader, as any consumer of changes does. */
class Consumer {
  readonly rows: number[] = [];
  readonly #cluster: TestCluster;
  #sent = 0;

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
  }

  get sent(): number {
    return this.#sent;
  }

  async insert(leader: string): Promise<void> {
    await withClient(this.#cluster.url(leader), (client) =>
      client.query("insert into changes values ($1)", [this.#sent + 1]),
    );
    this.#sent += 1;
  }

  /** Gets all that was inserted, and confirms it. */
  async consume(leader: string): Promise<number[]> {
    const service = new LogicalReplicationService(this.#cluster.superuser(leader), {
      acknowledge: { auto: false, timeoutSeconds: 0 },
    });
    const found: number[] = [];
    const all = new Promise<string>((resolve, reject) => {
      service.on("error", reject);
      service.on("data", (lsn: string, message: Pgoutput.Message) => {
        if (message.tag === "insert") {
          found.push(Number(message.new["a"]));
        }
        if (message.tag === "commit" && found.at(-1) === this.#sent) {
          resolve(lsn);
        }
      });
    });
    const plugin = new PgoutputPlugin({ protoVersion: 1, publicationNames: [slot] });
    const stream = service.subscribe(plugin, slot);
    try {
      await service.acknowledge(await Promise.race([all, stream.then(() => all)]));
    } finally {
      await service.destroy();
      await stream.catch(() => undefined);
    }
    await this.#untilReleased(leader);
    this.rows.push(...found);
    return found;
  }

  /** The server may take a moment to notice that the client has gone. */
  async #untilReleased(leader: string): Promise<void> {
    await withClient(this.#cluster.superuser(leader), (client) =>
      poll(
        async () => {
          const { rows } = await client.query(
            `select active from pg_replication_slots where slot_name = '${slot}'`,
          );
          return rows[0]?.active === false;
        },
        { what: "the slot to be free", timeoutMs: 20_000 },
      ),
    );
  }
}

const copied = `select coalesce(bool_and(synced and not temporary and invalidation_reason is null), false) as good
  from pg_replication_slots where slot_name = '${slot}'`;

/** A copy is good once the original has moved on behind it, so there is some traffic meanwhile. */
async function untilCopied(cluster: TestCluster, consumer: Consumer, leader: string): Promise<void> {
  await poll(
    async () => {
      await consumer.insert(leader);
      await consumer.consume(leader);
      const followers = cluster.ids.filter((id) => id !== leader);
      const good = await Promise.all(
        followers.map((id) =>
          withClient(cluster.superuser(id), async (client) => (await client.query(copied)).rows[0]?.good),
        ),
      );
      return good.every((each) => each === true);
    },
    { what: "good copies of the slot on every follower", timeoutMs: 90_000, intervalMs: 250 },
  );
}

t.test("a logical slot outlives a kill and a switchover", async (t) => {
  const cluster = await TestCluster.start(t, { asMachines: false, nodes: 3 });
  const first = await cluster.leader();
  await withClient(cluster.url(first), (client) => client.query("create table changes (a int)"));
  await withClient(cluster.superuser(first), (client) =>
    client.query(`create publication ${slot} for table changes`),
  );
  await withClient(cluster.superuser(first), (client) =>
    client.query(`select pg_create_logical_replication_slot('${slot}', 'pgoutput')`),
  );
  const consumer = new Consumer(cluster);
  const goesOn = async (leader: string): Promise<void> => {
    const before = consumer.rows.length;
    await consumer.insert(leader);
    const found = await consumer.consume(leader);
    const again = found.slice(0, -2);
    t.same(found.slice(-2), [consumer.sent - 1, consumer.sent], `on ${leader} nothing is missing`);
    t.same(again, consumer.rows.slice(before - again.length, before), "what comes again came last before");
    consumer.rows.length = 0;
    consumer.rows.push(...Array.from({ length: consumer.sent }, (_, i) => i + 1));
  };

  await untilCopied(cluster, consumer, first);
  t.same(
    consumer.rows,
    Array.from({ length: consumer.sent }, (_, i) => i + 1),
    "each once, in order",
  );
  await consumer.insert(first); // nobody got this one yet
  cluster.killPostgres(first);
  const second = await cluster.waitForLeader((id) => id !== first);
  await goesOn(second);

  await cluster.waitUntilWhole();
  await untilCopied(cluster, consumer, second);
  t.match(cluster.log(first, "postgres"), /"cdc" is a copy of the leader's from now on/);
  await consumer.insert(second);
  const run = await quorate("switchover", "--to", first, "--dir", cluster.dir);
  t.equal(run.code, 0, run.stderr);
  await cluster.waitForLeader((id) => id === first);
  await goesOn(first);

  const { rows } = await withClient(cluster.superuser(first), (client) =>
    client.query("select restart_lsn from pg_replication_slots where slot_type = 'physical'"),
  );
  t.same(rows, [{ restart_lsn: null }], "the copier's slot holds no log back");
});

t.test("a follower without a copy of the slot is passed over", async (t) => {
  const cluster = await TestCluster.start(t, {
    asMachines: false,
    nodes: 3,
    settings: { allow_alter_system: "on" },
  });
  const leader = await cluster.leader();
  const sql = (id: string, text: string) =>
    withClient(cluster.superuser(id), async (client) => (await client.query(text)).rows);
  const switchover = (...args: string[]) => done(t, cluster, "switchover", ...args);
  const until = (what: string, probe: () => Promise<boolean>) => poll(probe, { what, timeoutMs: 60_000 });
  // Of equal followers the first would lead.
  const [lacking = "", holder = ""] = cluster.ids.filter((id) => id !== leader);
  const warning = `warning: ${lacking} has no copy of the logical slot ${slot}.`;

  await sql(lacking, "alter system set sync_replication_slots = off");
  await sql(lacking, "select pg_reload_conf()");
  const copier = "select from pg_stat_activity where backend_type = 'slotsync worker'";
  await until("the copier to end", async () => (await sql(lacking, copier)).length === 0);
  await sql(leader, `select pg_create_logical_replication_slot('${slot}', 'pgoutput', failover => true)`);
  await until("a warning", async () => (await switchover("--to", lacking, "--dry-run")).includes(warning));
  t.match(await quorate("switchover", "--to", lacking, "--dir", cluster.dir), {
    code: 1,
    stderr: /has no copy of the logical slot cdc\. Nothing was changed.*--accept-loss/,
  });
  await until(`a switchover to choose ${holder}`, async () => {
    await sql(leader, "select pg_log_standby_snapshot()");
    await sql(leader, `select pg_replication_slot_advance('${slot}', pg_current_wal_lsn())`);
    const plan = await switchover("--dry-run");
    return plan.includes(`${holder} begins`) && !plan.includes("warning");
  });

  cluster.killPostgres(leader);
  const next = await cluster.waitForLeader((id) => id !== leader);
  t.equal(next, holder, "a failover chooses it, too");
  t.same(await sql(next, copied), [{ good: true }], "the slot continues");

  await cluster.waitUntilWhole();
  await sql(next, `select pg_drop_replication_slot('${slot}')`);
  await sql(lacking, "alter system reset sync_replication_slots");
  await sql(lacking, "select pg_reload_conf()");
  await sql(next, "select pg_create_physical_replication_slot('archiver', true)");
  const named = /no physical slot archiver/;
  t.has(JSON.parse(await switchover("--to", lacking, "--dry-run", "--json")), {
    lostSlots: [{ name: "archiver", why: "physical" }],
  });
  t.match(await done(t, cluster, "cluster", "restart", "--dry-run"), named);
  await until("the copier to start", async () => (await sql(lacking, copier)).length === 1);
  await sql(next, `select pg_create_logical_replication_slot('${slot}', 'test_decoding')`);
  await sql(next, "create table unread as select 1 as a");
  t.match(await switchover("--to", lacking), named, "a switchover names the slots that it loses");
  t.equal(await cluster.leader(), lacking, "and goes on");
  t.match(
    await sql(
      lacking,
      `select data from pg_logical_slot_peek_changes('${slot}', null, null) where data ~ 'unread'`,
    ),
    [{ data: "table public.unread: INSERT: a[integer]:1" }],
    "a slot that was made a moment before has come along",
  );
  const leftOver = new RegExp(`^archiver +${next} +physical +idle .* only on this node`, "m");
  const status = (...args: string[]) => quorate("status", ...args, "--dir", cluster.dir);
  await until("status to show the slot that stayed", async () => leftOver.test((await status()).stdout));
  const { nodes } = JSON.parse((await status("--json")).stdout) as { nodes: { id: string }[] };
  t.has(
    nodes.find(({ id }) => id === next),
    { slots: [{ name: "archiver", active: false }] },
  );
});
