// needs: postgres
// timeout: 40 minutes
/** A subscriber and a program follow a bank, while leaders and the gateway die and shards come and go. */
import { poll, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { FeedConsumer } from "@quorate/lab/load/feed-consumer.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { accounts } from "../shards/lib/bank.ts";
import { patience, reshard, startBank, untilSlotsAreCopied } from "./published-bank.ts";

const opening = 1_000;

/** An account and its entries are on one shard, so they fit each other after every transaction. */
function unbalanced(consumer: FeedConsumer): string[] {
  const booked = new Map<unknown, number>();
  for (const { account, amount } of consumer.rows("entries")) {
    booked.set(account, (booked.get(account) ?? 0) + Number(amount));
  }
  return consumer
    .rows("accounts")
    .filter(({ id, balance }) => balance !== opening + (booked.get(id) ?? 0))
    .map(({ id }) => `account ${id} differs from its entries at ${consumer.position}`);
}

const contentsSql = `select md5(string_agg(a::text, '' order by id)) || ' ' ||
  (select count(*) || ' ' || md5(string_agg(e::text, '' order by account, id)) from entries e) as contents from accounts a`;

test("change feeds go on", async (t) => {
  const { cluster, bank } = await startBank(t, { nodes: 3, most: 3 });
  const config = { connectionString: cluster.url };
  const keys = { accounts: ["id"], entries: ["account", "id"] };
  const consumer = new FeedConsumer({
    config,
    slot: "program",
    publication: "books",
    keys,
    check: unbalanced,
  });
  t.teardown(() => consumer.stop());
  await consumer.create(() => bank.progress());
  const sum = consumer.rows("accounts").reduce((total, { balance }) => total + Number(balance), 0);
  t.equal(sum, accounts * opening, "the first copy has whole transfers");
  consumer.start();

  const subscriber = await startPostgres({ wal_retrieve_retry_interval: "500ms" });
  t.teardown(() => subscriber.stop());
  await subscriber.sql(`create table accounts (id int primary key, balance int);
    create table entries (account int, id bigint, transfer text, amount int, primary key (account, id));
    create subscription books connection '${cluster.url}' publication books`);
  const readySql = "select count(*) from pg_subscription_rel where srsubstate = 'r'";
  await poll(async () => (await subscriber.sql(readySql)) === "2", {
    what: "the subscriber's first copy",
    ...patience,
  });

  const bothGoOn = async (after: string): Promise<void> => {
    await bank.progress();
    const wanted = bank.committed * 2;
    const have = async () =>
      consumer.rows("entries").length >= wanted &&
      Number(await subscriber.sql("select count(*) from entries")) >= wanted;
    const seen = () =>
      `the program has ${consumer.rows("entries").length} of ${wanted}: ${consumer.errors.slice(-3)}`;
    await poll(have, { what: `both consumers after ${after}`, ...patience, seen });
    t.same(consumer.mistakes.slice(0, 5), [], after);
  };
  const changeLeader = async (name: string, how: "kill" | "switchover"): Promise<void> => {
    const shard = cluster.shard(name);
    await untilSlotsAreCopied(cluster, name, 2);
    const before = await shard.leader();
    await (how === "kill" ? shard.killPostgres(before) : cluster.run("switchover", "--shard", name));
    await shard.waitForLeader((id) => id !== before, patience.timeoutMs);
    await bothGoOn(`a ${how} of ${name}'s leader`);
  };

  await changeLeader("s2", "switchover");
  await changeLeader("s1", "switchover");
  t.same(consumer.errors, [], "a switchover costs the consumer no error");
  await changeLeader("s2", "kill");
  await changeLeader("s1", "kill");
  sendSignal(await cluster.gatewayPid(), "SIGKILL");
  await bothGoOn("the gateway's death");

  await cluster.waitUntilWhole(patience.timeoutMs);
  await reshard(cluster, bank, "split", "s2", "--into", "s2,s3");
  await bothGoOn("a split onto a new shard");
  await changeLeader("s3", "kill");

  await cluster.waitUntilWhole(patience.timeoutMs);
  await consumer.stop();
  await reshard(cluster, bank, "merge", "s2,s3", "--into", "s2");
  t.match(
    await cluster.try("shard", "remove", "s3"),
    { code: 1, stderr: /change feeds.*program/s },
    "a feed still needs s3",
  );
  consumer.start();
  await cluster.run("shard", "remove", "s3");
  await bothGoOn("the removal of a shard");

  await bank.stop();
  await poll(async () => (await cluster.prepared()).length === 0, { what: "the last commits", ...patience });
  await consumer.untilEqual();
  t.same(consumer.mistakes, []);
  const [{ contents }] = (await withClient(config, (client) => client.query(contentsSql))).rows;
  let copied = "";
  const isEqual = async (): Promise<boolean> => {
    copied = await subscriber.sql(contentsSql);
    return copied === contents;
  };
  await poll(isEqual, { what: `the subscriber to have ${contents}`, ...patience, seen: () => copied });

  await consumer.stop();
  await subscriber.sql("drop subscription books");
  const slotsSql = "select slot_name from pg_replication_slots where slot_type = 'logical'";
  await poll(async () => (await cluster.query("s1", `${slotsSql} and active`)).length === 0, {
    what: "the slot to be free",
    ...patience,
  });
  await cluster.sql("select pg_drop_replication_slot('program')");
  t.same(
    await Promise.all(cluster.names.map((name) => cluster.query(name, slotsSql))),
    [[], []],
    "no slot is left",
  );
});
