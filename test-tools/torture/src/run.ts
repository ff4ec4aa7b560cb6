/** One cluster, many faults: strikes, waits, heals, waits, judges. */
import { writeFile } from "node:fs/promises";
import { loadavg } from "node:os";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { messageOf, poll } from "@quorate/common";
import { type ClusterPicture, formatPicture, isWhole } from "@quorate/control/status/cluster-status.ts";
import { collectEvents } from "@quorate/control/status/events.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { longestGapMs } from "@quorate/lab/checkers/lists.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster, type LabOptions } from "@quorate/lab/clusters/lab-cluster.ts";
import { makeColdTable } from "@quorate/lab/clusters/spoil.ts";
import { type Keeper, schema, Workload } from "@quorate/lab/load/lists.ts";
import { Random } from "@quorate/lab/random.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { formatEvent } from "@quorate/proto/coordination/events.ts";
import { whyNotCheckable } from "../../models/conformance.ts";
import { Applications, allLoads, prepareApplications } from "./applications.ts";
import { isExpected } from "./errors.ts";
import type { Fault, Heal } from "./fault.ts";
import { faultAt } from "./faults.ts";
import { Findings } from "./findings.ts";
import { Journal, journalIn } from "./journal.ts";
import { Judge } from "./judge.ts";
import { judgeTrace } from "./model-check.ts";
import { checkpoints } from "./other-loads.ts";
import { measureResources, watchWaits } from "./resources.ts";
import { longGapMs, type Result } from "./result.ts";
import { coldTable } from "./storage-faults.ts";

export type TortureOptions = LabOptions & {
  readonly seed: number;
  /** With those of earlier runs in `dir`. */
  readonly count: number;
  readonly faults: readonly Fault[];
  readonly say: (line: string) => void;
  /** How long a fault lasts after the clients have got over it. */
  readonly holdMs?: readonly [number, number];
  /** Tell what all components said when a gap was longer than its aim. */
  readonly stories?: boolean;
  /** It is told each event of the clients' history. */
  readonly happened?: Keeper["happened"];
  /** The programs for the restore without Quorate. Default: those of `stockBin("patched")`. */
  readonly stockBin?: string;
  /** A library that this restore needs. */
  readonly preload?: string | undefined;
  /** At the end, Spin checks the nodes' recorded steps against the model of the protocol. */
  readonly checksModel?: boolean;
  /** Ends the run after the present fault. */
  readonly signal?: AbortSignal;
};

/** With a quorum connected, clients must be able to write again within this time. */
const writableTimeoutMs = 30_000;
/** A cluster that has missed that bound fails the run. The run still continues if writes return within this time. */
const lateTimeoutMs = 90_000;
const wholeTimeoutMs = 90_000;
const lastTurnTimeoutMs = 180_000;
const calmMs = 200;
const fewAcks = 5;
const maxAttempts = 3;
const faultsPerSample = 10;
/** A load that hasn't succeeded during so many faults does nothing. */
const maxIdleFaults = 100;

export async function torture(test: Teardown, options: TortureOptions): Promise<Result> {
  const lab = await LabCluster.start(test, {
    ...options,
    backup: true,
    fullBackups: "*/5 * * * *",
    settings: { max_prepared_transactions: "10" },
    ownClocks: true,
    traced: true,
  });
  const run = new TortureRun(lab, options, new Random(options.seed));
  test.teardown(() => run.end());
  await run.prepare({ applications: true });
  while (run.strikes < options.count && !run.broken && options.signal?.aborted !== true) {
    await run.strikeNext();
  }
  await run.judge();
  if (!run.broken && run.strikes >= options.count) {
    await run.judgeRepository(test);
  }
  if (options.checksModel === true) {
    await run.judgeSteps(test);
  }
  return run.result();
}

/** A node that was set back counts again in a new term, which the cluster must begin by itself. */
const isComplete = (picture: ClusterPicture): boolean =>
  isWhole(picture) && picture.nodes.every(({ counts, ignored }) => counts && ignored !== "set_back");

export class TortureRun {
  readonly #lab: LabCluster;
  readonly #options: TortureOptions;
  readonly #journal: Journal;
  readonly #findings: Findings;
  readonly #judge: Judge;
  /** What the clients do and were told. */
  readonly workload: Workload;
  #applications: Applications | undefined;
  #picture: ClusterPicture | undefined;
  #unfollow: () => void = () => undefined;
  readonly #earlierStrikes: number;
  /** Gaps have been measured up to this time. */
  #measuredMs: number | undefined;
  #ended: Promise<void> | undefined;

  constructor(lab: LabCluster, options: TortureOptions, random: Random) {
    this.#lab = lab;
    this.#options = options;
    const journal = new Journal(journalIn(lab.open.dir), options.seed);
    this.#journal = journal;
    this.#earlierStrikes = journal.strikes;
    this.#findings = new Findings(journal, options.say);
    const nodes = new Map(lab.ids.map((id) => [id, lab.url(id)]));
    const place = { nodes, gateways: lab.gatewayUrls, leader: () => this.#picture?.leader ?? null };
    this.workload = new Workload(place, random, {
      firstValue: journal.firstValue,
      appended: (append) => journal.appended(append),
      happened: options.happened,
      succeeded: (client) => this.#findings.succeeded(client),
      failed: (client, error) => this.#findings.failed(client, error),
    });
    this.#judge = new Judge(lab, this.workload, journal, this.#findings);
  }

  /** It makes no sense to go on. */
  get broken(): boolean {
    return this.#findings.isBroken;
  }

  get strikes(): number {
    return this.#journal.strikes;
  }

  async prepare({ applications = false } = {}): Promise<void> {
    const lab = this.#lab;
    await this.#journal.save();
    // A busy host may change the leader meanwhile, and then everything is repeated.
    let failure = "";
    const attempt = (): Promise<boolean> =>
      this.#createObjects(applications).then(
        () => true,
        (error: unknown) => {
          failure = messageOf(error);
          return false;
        },
      );
    await poll(attempt, {
      what: "the schema",
      timeoutMs: wholeTimeoutMs,
      intervalMs: 1_000,
      seen: () => failure,
    });
    this.#unfollow = lab.follow((picture) => {
      this.#picture = picture;
      this.#judge.seen(picture);
      this.workload.leaderChanged(picture.leader);
    }, 50);
    this.workload.start();
    if (!(await this.workload.acknowledges(fewAcks, writableTimeoutMs))) {
      throw new Error("the load never began");
    }
    if (applications) {
      const leader = (): string | null => this.#picture?.leader ?? null;
      this.#applications = new Applications({
        lab,
        journal: this.#journal,
        findings: this.#findings,
        leader,
        isWalDamaged: () => this.#latestFaults(20).some(({ damagesWal }) => damagesWal),
        isDiskFull: () => this.#latestFaults(2).some(({ fillsDisk }) => fillsDisk),
      });
    }
    await this.#untilComplete();
    lab.trace?.note(await lab.leader(), "begin");
    if (applications) {
      // Otherwise the first faults would meet an idle cluster.
      const hasBegun = (): boolean => this.#findings.lastSuccess(checkpoints.name) !== undefined;
      await poll(hasBegun, { what: "the first checkpoint", timeoutMs: wholeTimeoutMs });
    }
  }

  /** They include the one that is under way. */
  #latestFaults(count: number): Fault[] {
    return Array.from({ length: count }, (_, back) => this.strikes + 1 - back)
      .filter((number) => number > 0)
      .map((number) => faultAt(this.#journal.state.seed, this.#options.faults, number));
  }

  async #createObjects(applications: boolean): Promise<void> {
    const lab = this.#lab;
    const leader = await lab.leader();
    await withClient(lab.superuser(leader), (client) =>
      // An interrupted fault may have left a bad page in the cold table.
      client.query(`create extension if not exists amcheck; drop table if exists ${coldTable}`),
    );
    await withClient(lab.url(leader), async (client) => {
      if ((await client.query("select where to_regclass('lists') is null")).rowCount === 1) {
        await client.query(schema.join("; "));
      }
    });
    await makeColdTable(lab.superuser(leader), coldTable);
    if (applications) {
      await prepareApplications(lab, leader);
    }
  }

  end(): Promise<void> {
    this.#ended ??= (async () => {
      await Promise.all([this.workload.stop(), this.#applications?.stop()]);
      this.#unfollow();
      await this.#journal.flush();
    })();
    return this.#ended;
  }

  /** The seed and the number of a fault decide everything about it, so an interruption changes nothing. */
  async strikeNext(): Promise<void> {
    const number = this.strikes + 1;
    const { seed } = this.#journal.state;
    const fault = faultAt(seed, this.#options.faults, number);
    const [at, fromMs, waits] = [new Date(), performance.now(), watchWaits()];
    const leader = this.#picture?.leader ?? (await this.#lab.leader());
    const title = `${number}. ${fault.name} (${leader})`;
    let healedMs: number | undefined;
    try {
      await this.#inflict(fault, leader, Random.stream(seed, `course of fault ${number}`), title);
      healedMs = performance.now();
      await this.#recover(title);
    } catch (error) {
      this.#findings.wrongData("other", `${title}: ${messageOf(error)}`);
      this.#options.say(formatPicture(await this.#lab.picture()));
    }
    const wholeMs = Math.round(performance.now() - (healedMs ?? performance.now()));
    const gapMs = this.#gapSince(fromMs);
    const measured = { load: Math.round((loadavg()[0] ?? 0) * 10) / 10, waits: waits() };
    const events = gapMs > longGapMs || this.broken ? await this.#explain(number, at) : undefined;
    const note = fault.aimMs !== null && gapMs > fault.aimMs ? ` (aim ${fault.aimMs})` : "";
    this.#options.say(
      `${at.toISOString().slice(11, 23)} ${number}. ${fault.name}: ${leader} → ${this.#picture?.leader}, ` +
        `gap ${gapMs} ms${note}, whole after ${wholeMs} ms`,
    );
    if (note !== "" && this.#options.stories === true) {
      this.#options.say(await this.#lab.story(120));
    }
    await Promise.all([this.broken || this.#lookAround(number), delay(calmMs)]);
    this.#journal.struck({
      fault: fault.name,
      aimMs: fault.aimMs,
      gapMs,
      wholeMs,
      ...measured,
      at: at.toISOString(),
      heldMs: Math.round((healedMs ?? performance.now()) - fromMs),
      totalMs: Math.round(performance.now() - fromMs),
      term: this.#picture?.term ?? 0,
      ...(events && { events }),
    });
    await this.#journal.save();
  }

  /** Returns when the fault has been healed. */
  async #inflict(fault: Fault, leader: string, random: Random, title: string): Promise<void> {
    const holdMs = random.whole(...(this.#options.holdMs ?? [100, 1_000]));
    const heal = await this.#begin(fault, leader, random);
    const mostMs = fault.mostMs ?? writableTimeoutMs;
    if (fault.survivable && !(await this.workload.acknowledges(fewAcks, mostMs))) {
      this.#findings.complain(`${title}: no write for ${mostMs} ms`);
    }
    await delay(holdMs);
    await heal();
  }

  /** A busy host may have changed the leader just now, and taken away the server or session that the fault needs. */
  async #begin(fault: Fault, firstLeader: string, random: Random): Promise<Heal> {
    for (let attempt = 1, leader = firstLeader; ; attempt++) {
      const followers = random.shuffle(this.#lab.ids.filter((id) => id !== leader));
      try {
        return await fault.strike({ lab: this.#lab, random, leader, followers });
      } catch (error) {
        if (attempt === maxAttempts || !isExpected(error, ["ENOENT", "ESRCH"])) {
          throw error;
        }
        this.#options.say(`"${fault.name}" is begun again after: ${messageOf(error)}`);
      }
      await this.#untilComplete();
      leader = await this.#lab.leader();
    }
  }

  async #recover(title: string): Promise<void> {
    if (!(await this.workload.acknowledges(fewAcks, writableTimeoutMs))) {
      this.#findings.complain(`${title}: no write for ${writableTimeoutMs} ms after it was over`);
      if (!(await this.workload.acknowledges(fewAcks, lateTimeoutMs))) {
        throw new Error("writes haven't returned");
      }
    }
    await this.#untilComplete();
    const silent = await this.workload.silentAppenders(writableTimeoutMs);
    if (silent.length > 0) {
      throw new Error(
        `no write through ${silent.join(" and ")} for ${writableTimeoutMs} ms in a complete cluster`,
      );
    }
  }

  /** Asking the nodes costs a TLS handshake with each, so that is done only to confirm what their events say. */
  async #untilComplete(): Promise<void> {
    let askedMs = performance.now();
    let last = this.#picture;
    const probe = async (): Promise<boolean> => {
      if (!(this.#picture && isComplete(this.#picture)) && performance.now() - askedMs < 1_000) {
        return false;
      }
      last = await this.#lab.picture();
      askedMs = performance.now();
      if (isComplete(last)) {
        this.#picture = last;
      }
      return isComplete(last);
    };
    const seen = (): string => (last === undefined ? "nothing" : `\n${formatPicture(last)}`);
    await poll(probe, {
      what: "the cluster to be complete",
      timeoutMs: wholeTimeoutMs,
      intervalMs: 50,
      seen,
    });
  }

  /** The time between two faults counts for the second one. */
  #gapSince(fromMs: number): number {
    const { ackTimesMs } = this.workload;
    const nowMs = performance.now();
    const gapMs = longestGapMs(ackTimesMs, this.#measuredMs ?? fromMs, nowMs);
    this.#measuredMs = nowMs;
    ackTimesMs.splice(0, ackTimesMs.length - 1);
    return Math.round(gapMs);
  }

  /** Saves the logs of that time, which a later fault may destroy, and returns the events. */
  async #explain(number: number, from: Date): Promise<string[]> {
    const since = new Date(from.getTime() - 1_000).toISOString();
    const logs = await quorate("logs", "--dir", this.#lab.open.dir, "--postgres", "--since", since);
    await writeFile(path.join(this.#journal.dir, `fault-${number}.log`), logs.stdout + logs.stderr);
    const { all } = await collectEvents(this.#lab.open, 100).catch(() => ({ all: [] }));
    const now = new Date().toISOString();
    return all.filter(({ at }) => at >= since && at <= now).map((event) => formatEvent(event).slice(11));
  }

  async #lookAround(number: number): Promise<void> {
    await this.#judge.closedLists(this.#picture?.leader ?? "");
    if (number === 1 || number % faultsPerSample === 0) {
      this.#journal.sampled({ after: number, figures: await measureResources(this.#lab) });
    }
    for (const { name } of this.#applications === undefined ? [] : allLoads) {
      if (number - (this.#findings.lastSuccess(name) ?? this.#earlierStrikes) === maxIdleFaults) {
        this.#findings.complain(
          `${name}: no success during the ${maxIdleFaults} faults up to number ${number}`,
        );
      }
    }
  }

  /** Of what these nodes hold; without names, of all. */
  async judge(ids: readonly string[] = this.#lab.ids): Promise<Result> {
    for (const name of (!this.broken && (await this.#applications?.finish(lastTurnTimeoutMs))) || []) {
      this.#findings.complain(`${name}: no success after the last fault`);
    }
    await this.end();
    await this.#judge.nodes(ids, this.#applications);
    return this.#journal.result();
  }

  result(): Promise<Result> {
    return this.#journal.result();
  }

  /** Adds the first step of a node that the model of the protocol doesn't allow. */
  async judgeSteps(test: Teardown): Promise<void> {
    const { trace, ids, open } = this.#lab;
    const why = await whyNotCheckable(ids.length, open.file.policy);
    if (why !== undefined || trace === undefined) {
      this.#options.say(`NOT CHECKED against the model: ${why ?? "the run was not recorded"}`);
      return;
    }
    const { say } = this.#options;
    await judgeTrace(test, {
      file: trace.file,
      nodes: ids,
      journal: this.#journal,
      findings: this.#findings,
      say,
    });
  }

  /** Adds what a restore lacks. The cluster is stopped afterwards. */
  async judgeRepository(test: Teardown): Promise<void> {
    const appends = await this.#judge.repository(test, this.#applications, this.#options.dir !== undefined);
    this.#options.say(`restored from the repository alone: ${appends} appends`);
    const { stockBin: bin = await stockBin("patched"), preload, say } = this.#options;
    await (this.broken || this.#judge.repositoryWithStock(test, this.#applications, { bin, preload, say }));
  }
}
