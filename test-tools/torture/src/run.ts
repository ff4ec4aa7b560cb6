/** One cluster, many faults: strikes, waits, heals, waits, judges. */
import { loadavg } from "node:os";
import { setTimeout as delay } from "node:timers/promises";
import { poll } from "@quorate/common";
import { parseLsn } from "@quorate/consensus/types.ts";
import { type ClusterPicture, formatPicture } from "@quorate/control/status/cluster-status.ts";
import { amcheck, contentsOf, withClient } from "@quorate/lab/checkers/contents.ts";
import {
  type Claim,
  type Final,
  type History,
  judge,
  judgeAlone,
  longestGapMs,
} from "@quorate/lab/checkers/lists.ts";
import { LabCluster, type LabOptions } from "@quorate/lab/clusters/lab-cluster.ts";
import { makeColdTable } from "@quorate/lab/clusters/spoil.ts";
import { expectedSum, schema, Workload } from "@quorate/lab/load/lists.ts";
import { Random } from "@quorate/lab/random.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import type { Fault, Heal } from "./fault.ts";
import { schedule } from "./faults.ts";
import { finalOf, restoreFromRepository } from "./from-repository.ts";
import { coldTable } from "./storage-faults.ts";

export type TortureOptions = LabOptions & {
  readonly seed: number;
  readonly count: number;
  readonly faults: readonly Fault[];
  readonly say: (line: string) => void;
  /** How long a fault lasts after the clients have got over it. */
  readonly holdMs?: readonly [number, number];
  /** Tell what all components said when a gap was longer than its aim. */
  readonly stories?: boolean;
};

export type Strike = {
  readonly fault: string;
  readonly aimMs: number | null;
  readonly gapMs: number;
  /** From the healing until the cluster was whole. */
  readonly wholeMs: number;
  /** The machine's own load in the minute before, which shows other work. */
  readonly load?: number;
};

export type Result = {
  readonly strikes: readonly Strike[];
  readonly acknowledged: number;
  readonly reads: number;
  readonly lost: readonly string[];
  readonly seenThenLost: readonly string[];
  readonly other: readonly string[];
};

/** With a quorum connected, clients must be able to write again within this time. */
const writableTimeoutMs = 30_000;
const wholeTimeoutMs = 90_000;
const calmMs = 400;
const leaderTimeoutMs = 60_000;
const notJudged = "nobody leads even after a restart of all: what is lost can't be said";
const fewAcks = 5;

export async function torture(test: Teardown, options: TortureOptions): Promise<Result> {
  const random = new Random(options.seed);
  const lab = await LabCluster.start(test, { ...options, backup: true });
  const run = new TortureRun(lab, options, random);
  test.teardown(() => run.end());
  await run.prepare();
  for (const fault of schedule(random, options.faults, options.count)) {
    await run.strike(fault);
    if (run.broken) {
      break;
    }
  }
  const result = await run.judge();
  return run.broken ? result : run.judgeRepository(test, result);
}

export class TortureRun {
  readonly #lab: LabCluster;
  readonly #options: TortureOptions;
  readonly #random: Random;
  /** What the clients do and were told. */
  readonly workload: Workload;
  readonly #strikes: Strike[] = [];
  readonly #claims: Claim[] = [];
  readonly #problems: string[] = [];
  #picture: ClusterPicture | undefined;
  #unfollow: () => void = () => undefined;
  #ended = false;

  constructor(lab: LabCluster, options: TortureOptions, random: Random) {
    this.#lab = lab;
    this.#options = options;
    this.#random = random;
    const nodes = new Map(lab.ids.map((id) => [id, lab.url(id)]));
    this.workload = new Workload({ nodes, leader: () => this.#picture?.leader ?? null }, random);
  }

  /** It makes no sense to go on. */
  get broken(): boolean {
    return this.#problems.length > 0;
  }

  async prepare(): Promise<void> {
    const leader = await this.#lab.leader();
    await withClient(this.#lab.superuser(leader), (client) =>
      client.query("create extension if not exists amcheck"),
    );
    await withClient(this.#lab.url(leader), async (client) => {
      for (const statement of schema) {
        await client.query(statement);
      }
    });
    await makeColdTable(this.#lab.superuser(leader), coldTable);
    this.#unfollow = this.#lab.follow((picture) => this.#seen(picture));
    this.workload.start();
    if (!(await this.workload.acknowledges(fewAcks, writableTimeoutMs))) {
      throw new Error("the load never began");
    }
  }

  async end(): Promise<void> {
    if (this.#ended) {
      return;
    }
    this.#ended = true;
    await this.workload.stop();
    this.#unfollow();
  }

  #seen(picture: ClusterPicture): void {
    this.#picture = picture;
    for (const { id, state, term } of picture.nodes) {
      if (state === "leader" && term !== null) {
        this.#claims.push({ node: id, term });
      }
    }
    this.workload.leaderChanged(picture.leader);
  }

  async strike(fault: Fault): Promise<void> {
    const number = this.#strikes.length + 1;
    const leader = await this.#lab.leader();
    const followers = this.#random.shuffle(this.#lab.ids.filter((id) => id !== leader));
    // Drawn here, so that what follows doesn't depend on what happened.
    const [least, most] = this.#options.holdMs ?? [300, 2_500];
    const holdMs = this.#random.whole(least, most);
    const fromMs = performance.now();
    const at = new Date().toISOString().slice(11, 23);
    const situation = { lab: this.#lab, random: this.#random, leader, followers };
    const heal: Heal = await fault.strike(situation);
    const mostMs = fault.mostMs ?? writableTimeoutMs;
    if (fault.survivable && !(await this.workload.acknowledges(fewAcks, mostMs))) {
      await this.#problem(`${number}. ${fault.name} (${leader}): no write for ${mostMs} ms`);
    }
    await delay(holdMs);
    await heal().catch((error: unknown) =>
      this.#problem(`${number}. ${fault.name} (${leader}): ${String(error)}`),
    );
    const healedMs = performance.now();
    if (!(await this.workload.acknowledges(fewAcks, writableTimeoutMs))) {
      await this.#problem(`${number}. ${fault.name} (${leader}): no write after it was over`);
    }
    await this.#lab
      .waitUntilWhole(wholeTimeoutMs)
      .catch((error: unknown) => this.#problem(`${number}. ${fault.name} (${leader}): ${String(error)}`));
    // A node that was set back counts again in a new term, which the cluster must begin by itself.
    const allCount = async (): Promise<boolean> =>
      (await this.#lab.waitUntilWhole(wholeTimeoutMs)).nodes.every(({ ignored }) => ignored !== "set_back");
    if (!this.broken) {
      await poll(allCount, { what: "all nodes to count", timeoutMs: wholeTimeoutMs, intervalMs: 500 }).catch(
        (error: unknown) => this.#problem(`${number}. ${fault.name} (${leader}): ${String(error)}`),
      );
    }
    const wholeMs = Math.round(performance.now() - healedMs);
    const gapMs = Math.round(longestGapMs(this.workload.ackTimesMs, fromMs, performance.now()));
    const load = Math.round((loadavg()[0] ?? 0) * 10) / 10;
    this.#strikes.push({ fault: fault.name, aimMs: fault.aimMs, gapMs, wholeMs, load });
    const note = fault.aimMs !== null && gapMs > fault.aimMs ? ` (aim ${fault.aimMs})` : "";
    this.#options.say(
      `${at} ${number}. ${fault.name}: ${leader} → ${this.#picture?.leader}, gap ${gapMs} ms${note}, whole after ${wholeMs} ms`,
    );
    if (note !== "" && this.#options.stories === true) {
      this.#options.say(await this.#lab.story(120));
    }
    await delay(calmMs);
  }

  async #problem(text: string): Promise<void> {
    this.#problems.push(text);
    this.#options.say(`${text}\n${await this.#lab.story()}`);
  }

  /** Of what these nodes hold; without names, of all. */
  async judge(ids: readonly string[] = this.#lab.ids): Promise<Result> {
    await this.end();
    for (const id of this.#lab.ids) {
      this.#claims.push(...loggedClaims(id, this.#lab.sidecarLog(id)));
    }
    const history = this.#history();
    const finals = this.broken ? await this.#lastLeader() : await this.#finals(ids);
    const verdict =
      finals.length > 0
        ? judge(history, finals, expectedSum)
        : { lost: [], seenThenLost: [], other: [notJudged, ...judgeAlone(history, expectedSum)] };
    return {
      strikes: this.#strikes,
      acknowledged: this.workload.ackTimesMs.length,
      reads: this.workload.listReads.length,
      ...verdict,
      other: [...this.#problems, ...verdict.other, ...(this.broken ? [] : await this.#damage(ids))],
    };
  }

  #history(): History {
    const { appends, listReads: reads, sums } = this.workload;
    return { appends, reads, sums, claims: this.#claims };
  }

  /** Adds what a restore lacks. It destroys the cluster. */
  async judgeRepository(test: Teardown, result: Result): Promise<Result> {
    try {
      const { final, damage } = await restoreFromRepository(test, this.#lab);
      const { lost, seenThenLost, other } = judge(this.#history(), [final], expectedSum);
      this.#options.say(
        `restored from the repository alone: ${[...final.lists.values()].flat().length} appends`,
      );
      return {
        ...result,
        lost: [...result.lost, ...lost],
        seenThenLost: [...result.seenThenLost, ...seenThenLost],
        other: [...new Set([...result.other, ...other]), ...damage.map((each) => `the repository: ${each}`)],
      };
    } catch (error) {
      await this.#problem(`no restore from the repository: ${String(error)}`);
      return { ...result, other: [...result.other, ...this.#problems] };
    }
  }

  async #finals(ids: readonly string[]): Promise<Final[]> {
    await this.#equalPositions(ids);
    return Promise.all(ids.map((node) => this.#final(node)));
  }

  #final(node: string): Promise<Final> {
    return finalOf(node, this.#lab.superuser(node));
  }

  /**
   * For a run that ended early: the leader, with proof of its leadership, must have everything that counts, whatever
   * the others still lack. If there is no leader, all nodes are restarted, as an operator would do.
   */
  async #lastLeader(): Promise<Final[]> {
    const answer = async (): Promise<Final[]> => [
      await poll(async () => this.#final(await this.#lab.leader()).catch(() => undefined), {
        what: "a leader that answers",
        timeoutMs: leaderTimeoutMs,
      }),
    ];
    return answer()
      .catch(async () => {
        await this.#lab.restartAll();
        return answer();
      })
      .catch(() => []);
  }

  async #equalPositions(ids: readonly string[]): Promise<void> {
    const leader = await this.#lab.leader();
    const target = await withClient(this.#lab.superuser(leader), async (client) => {
      // After a switch of segments, the insert position lies beyond the last record.
      const sql = "select pg_logical_emit_message(true, 'torture', 'end')::text as lsn";
      const { rows } = await client.query<{ lsn: string }>(sql);
      return parseLsn(rows[0]?.lsn ?? "") ?? 0n;
    });
    let seen = "";
    await poll(
      async () => {
        const picture = await this.#lab.picture();
        seen = `\n${formatPicture(picture)}`;
        return picture.nodes.every(
          ({ id, appliedLsn }) =>
            !ids.includes(id) || id === leader || (parseLsn(appliedLsn ?? "") ?? 0n) >= target,
        );
      },
      { what: "all nodes to apply the leader's log", timeoutMs: 60_000, seen: () => seen },
    );
  }

  async #damage(ids: readonly string[]): Promise<string[]> {
    const found: string[] = [];
    const contents = new Map<string, string>();
    for (const id of ids) {
      found.push(...(await amcheck(this.#lab.superuser(id))).map((problem) => `${id}: ${problem}`));
      contents.set(id, JSON.stringify(await contentsOf(this.#lab.superuser(id))));
    }
    if (new Set(contents.values()).size > 1) {
      found.push(`the contents differ: ${[...contents].map(([id, text]) => `${id} ${text}`).join("; ")}`);
    }
    return found;
  }
}

/** Also for leaders that no client could reach. */
export function loggedClaims(node: string, log: string): Claim[] {
  return log
    .split("\n")
    .filter((line) => line.startsWith("{") && line.includes('"Postgres\'s state"'))
    .map((line) => JSON.parse(line) as { state?: string; term?: number })
    .flatMap(({ state, term }) => (state === "leader" && term !== undefined ? [{ node, term }] : []));
}
