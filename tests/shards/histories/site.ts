/** Three shards in the production layout, of which one can be made slow. */
import { chmodSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, sendSignal, sleep } from "@quorate/common";
import { gatewayUrl, shardsOf } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Random } from "@quorate/lab/random.ts";
import type { Test } from "tap";
import { commitsSql } from "./commits.ts";
import { listsSql, recordFinalLists } from "./lists.ts";
import { Sessions } from "./sessions.ts";
import { valuesSql } from "./values.ts";

const database = "shop";
const longestDelayMs = 150;

export class Site {
  readonly home: TestCluster;
  readonly #test: Test;

  private constructor(test: Test, home: TestCluster) {
    this.#test = test;
    this.home = home;
  }

  /** Each shard has one node. */
  static async start(test: Test): Promise<Site> {
    const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
    chmodSync(dir, 0o755);
    const home = TestCluster.at(dir, await freePortRange(4), { nodes: 1, zones: "a" });
    test.teardown(() => home.clean());
    await home.up();
    const site = new Site(test, home);
    await site.run("shard", "add", "--accept-limits");
    await site.run("shard", "add", "--accept-limits");
    await site.run("database", "create", database);
    return site;
  }

  run(...words: string[]): Promise<string> {
    return done(this.#test, this.home, ...words);
  }

  /** Home comes first. */
  get shards(): TestCluster[] {
    return shardsOf(this.home.open).map(({ dir }) => TestCluster.at(dir, 0));
  }

  /** A gateway of each shard. */
  #urls(options: string): string[] {
    return this.shards.map((shard) => {
      const url = new URL(gatewayUrl(this.home.open) ?? "");
      url.port = String(shard.open.file.nodes[0]?.ports.pooler);
      url.pathname = database;
      url.searchParams.set("options", options);
      return url.href;
    });
  }

  /** Makes the tables anew, for sessions that are yet to start. `options`: of those. */
  async prepare(test: Test, random: Random, options = ""): Promise<Sessions> {
    const urls = this.#urls(options);
    await withClient(urls[0] as string, async (client) => {
      await client.query("drop schema public cascade; create schema public");
      await client.query(commitsSql);
      await client.query(valuesSql);
      await client.query(listsSql);
    });
    const sessions = new Sessions(urls, random);
    test.teardown(() => sessions.stop());
    return sessions;
  }

  /** Stops the sessions, and completes their history. */
  async finish(sessions: Sessions): Promise<void> {
    await sessions.stop();
    await withClient(this.#urls("")[0] as string, (client) => recordFinalLists(sessions, client));
  }

  /**
   * Runs `work` while the leader of a shard is slow: again and again, some of the processes that serve gateways stand
   * still for a moment, as on a busy machine.
   */
  async whileSlow(shard: TestCluster, random: Random, work: () => Promise<void>): Promise<void> {
    const ended = new AbortController();
    const delays = withClient(shard.superuser(await shard.leader(), "postgres"), async (admin) => {
      while (!ended.signal.aborted) {
        const { rows } = await admin.query<{ pid: number }>(
          "select pid from pg_stat_activity where datname = $1 and usename = 'app'",
          [database],
        );
        const share = random.pick([0.25, 0.5]);
        const pids = rows.filter(() => random.chance(share)).map(({ pid }) => pid);
        pids.forEach((pid) => void sendSignal(pid, "SIGSTOP"));
        await sleep(random.between(0, longestDelayMs));
        pids.forEach((pid) => void sendSignal(pid, "SIGCONT"));
      }
    });
    await Promise.all([work().finally(() => ended.abort()), delays]);
  }
}
