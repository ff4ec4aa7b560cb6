// needs: postgres
/** The gateway's part of a change feed, in front of fake shards. services/materializer/test/feed.test.ts has real ones. */
import { poll } from "@quorate/common";
import { formatLsn, type Lsn, parseLsn, pgoutput } from "@quorate/sharding/feed/index.ts";
import { message, query, startup } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import tap, { test } from "tap";
import { metricsText } from "../src/admin/metrics.ts";
import { keepalive, letterAt, payloadAt, positionIn, statusBytes } from "../src/feed/protocol.ts";
import { MessageQueue } from "../src/shards/connections/message-queue.ts";
import { FakeFeeds } from "./lib/fake-feeds.ts";
import { linesOf, startFakeShards } from "./lib/fake-shards.ts";

const feeds = new FakeFeeds();
const shards = await startFakeShards(feeds.intercept);
shards.transport.nowMs = () => performance.now();
tap.teardown(() => shards.close());

const until = (holds: () => boolean, seen: () => string) =>
  poll(() => shards.transport.run().then(holds), {
    what: holds.toString(),
    timeoutMs: 60_000,
    intervalMs: 2,
    seen,
  });

class Consumer {
  /** "B", "R", "C", and the texts of inserts. */
  readonly words: string[] = [];
  readonly ids = new Set<number>();
  readonly #answers: Buffer[] = [];
  readonly #queue = new MessageQueue();
  readonly link = shards.transport.open((bytes) => void this.#hear(bytes));
  /** Of the last commit, and of the last keepalive. */
  end: Lsn = 0n;
  told: Lsn = 0n;

  static async logIn(replicates = true): Promise<Consumer> {
    const consumer = new Consumer();
    await consumer.ask(
      startup(
        Object.entries({ user: "app", database: "sharded", replication: replicates ? "database" : "no" }),
      ),
    );
    return consumer;
  }

  #hear(bytes: Buffer): void {
    this.#queue.add(bytes, 0, bytes.length);
    for (let next = this.#queue.take(); next !== undefined; next = this.#queue.take()) {
      if (next[0] !== be.copyData) {
        this.#answers.push(next);
      } else if (next[letterAt] === keepalive) {
        this.told = positionIn(next);
      } else {
        const payload = next.subarray(payloadAt);
        const tag = payload.toString("latin1", 0, 1);
        this.words.push(tag === "I" ? payload.toString("latin1", 5) : tag);
        void (tag === "I" && this.ids.add(pgoutput.readTableId(payload)));
        this.end = tag === "C" ? positionIn(next) : this.end;
      }
    }
  }

  until(holds: () => boolean): Promise<unknown> {
    return until(
      holds,
      () =>
        `${this.words} ${linesOf(Buffer.concat(this.#answers))} ${shards.trips.filter((each) => !each.endsWith(": ")).slice(-4)}`,
    );
  }

  async ask(request: Buffer | string, last: number = be.readyForQuery): Promise<Buffer[]> {
    this.link.receive(typeof request === "string" ? query(request) : request);
    await this.until(() => this.#answers.some(([type]) => type === last || type === be.readyForQuery));
    return this.#answers.splice(0);
  }

  async create(slot: string, snapshot: string): Promise<(string | null)[]> {
    const answers = await this.ask(
      `CREATE_REPLICATION_SLOT ${slot} LOGICAL pgoutput (SNAPSHOT '${snapshot}')`,
    );
    const row = answers.find(([type]) => type === be.dataRow);
    return [
      ...(row === undefined ? linesOf(Buffer.concat(answers)) : readRow(row, 0)),
      answers.at(-1)?.toString("latin1", 5) ?? "",
    ];
  }

  async start(slot: string, at: Lsn = 0n): Promise<string> {
    const command = `START_REPLICATION SLOT ${slot} LOGICAL ${formatLsn(at)} (proto_version '4', streaming 'parallel')`;
    return linesOf(Buffer.concat(await this.ask(command, be.copyBoth))).join(" ");
  }

  async stop(): Promise<string[]> {
    return linesOf(Buffer.concat(await this.ask(message(fe.copyDone))));
  }
}

test("a feed is made, read and resumed", async (t) => {
  const consumer = await Consumer.logIn();
  feeds.beforeSnapshot = () => feeds.other.commit("copied");
  const made = await consumer.create("main", "export");
  t.same(made.slice(2), ["s1:3-1-1,s2:3-1-1", "pgoutput", "I"]);
  const reader = await Consumer.logIn(false);
  const imported = await reader.ask(
    `BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '${made[2]}'`,
  );
  t.same(linesOf(Buffer.concat(imported)), ["C BEGIN", "C SET", "Z T"]);
  t.equal(shards.trips.filter((each) => each.includes("SET TRANSACTION SNAPSHOT '3-1-1'")).length, 2);

  feeds.other.commit("a", "b");
  t.match(await consumer.start("main"), /^W/);
  await consumer.until(() => consumer.words.includes("C"));
  feeds.home.commit("c");
  await consumer.until(() => consumer.words.length === 8);
  for (const link of [...feeds.other.readers.keys()]) {
    feeds.other.readers.delete(link);
    link.close();
  }
  feeds.other.commit("d");
  await consumer.until(() => consumer.words.length === 11);
  t.same(consumer.words.join(" "), "B R a b C B c C B d C", "a lost connection costs nothing");
  t.same([...consumer.ids], [feeds.home.tableId]);
  t.match(
    metricsText(shards.worker),
    /feed_reconnects_total\S* 1\n.*feed_shard_connected\S*shard="s2"\S* 1/s,
  );

  const begun = feeds.other.slots.get("quorate_feed_main_0123456789ab") as Lsn;
  const hasMoved = (): boolean => {
    consumer.link.receive(statusBytes(consumer.told, consumer.told));
    return (feeds.other.slots.get("quorate_feed_main_0123456789ab") as Lsn) > begun;
  };
  await consumer.until(hasMoved);
  t.same(await consumer.stop(), ["c", "C COPY 0", "C START_REPLICATION", "Z I"]);
  t.ok(parseLsn(feeds.saved[0]?.confirmed as string) >= consumer.end, "home has what was confirmed");

  const next = await Consumer.logIn();
  feeds.other.commit("e");
  await next.start("main");
  await next.until(() => next.words.includes("C"));
  t.same(next.words, ["B", "R", "e", "C"], "nothing that was confirmed");
  await next.stop();
});

test("a table synchronization can't stop before its copy is whole", async (t) => {
  await (await Consumer.logIn()).create("subscription", "nothing");
  const worker = await Consumer.logIn();
  feeds.beforeSnapshot = () => {};
  await worker.ask("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ");
  const made = await worker.create("pg_1_sync_2_3", "use");
  t.same(made.slice(2), [null, "pgoutput", "T"]);
  await worker.ask("COMMIT");
  const start = parseLsn(made[1] as string);
  await worker.start("pg_1_sync_2_3", start);
  t.same([worker.words, worker.told], [["B"], start + 1n], "BEGIN comes with the answer");
  t.match((await worker.stop()).join(), /40001/);

  await worker.start("pg_1_sync_2_3", start);
  worker.link.receive(statusBytes(start + 1n, start + 1n));
  await worker.until(() => worker.end > start);
  t.match(await worker.stop(), ["c"]);
  await worker.ask("DROP_REPLICATION_SLOT pg_1_sync_2_3 WAIT");
  t.notOk([...feeds.home.slots.keys(), ...feeds.other.slots.keys()].some((name) => name.includes("sync")));

  feeds.other.slots.delete("quorate_feed_subscription_0123456789ab");
  t.match(await worker.start("subscription"), /55000.*has no slot on shard s2/);
});
