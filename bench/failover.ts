/**
 * npm run bench:failover — kills the leader's Postgres again and again under load, and measures the write gap (last
 * acknowledged to next acknowledged row of one appending client), the time until the killed node streams again, and
 * acknowledged rows lost. The cluster is that of `up --as-machines`, and all clients go through a node's gateway.
 * With --fault the leader is frozen instead (failover-faults.ts), and with --planned it hands leadership over. With
 * --case, each change comes after --megabytes of WAL (failover-cases.ts). With --patroni the same kills follow for
 * Patroni.
 */
import { setTimeout as delay } from "node:timers/promises";
import { messageOf } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { followPicture } from "@quorate/control/status/watch.ts";
import { createAppendLog, judgeCluster } from "@quorate/lab/checkers/cluster.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { Pgbench } from "@quorate/lab/load/pgbench.ts";
import { formatRow, summarize } from "@quorate/lab/statistics.ts";
import { Command, Option } from "commander";
import { type FailoverCase, failoverCases, prepareCase } from "./failover-cases.ts";
import { type FaultName, faults } from "./failover-faults.ts";
import { measurePatroni, type PatroniResult } from "./failover-patroni.ts";
import { patroniPrograms } from "./lib/patroni-programs.ts";

const profiles = ["defaults", "fastest"] as const;
type Profile = (typeof profiles)[number];

type Options = {
  readonly kills: number;
  readonly nodes: number;
  readonly clients: number;
  readonly scale: number;
  readonly settleMs: number;
  readonly stories: boolean;
  readonly planned: boolean;
  readonly fault: FaultName;
  readonly json: boolean;
  readonly case?: FailoverCase;
  readonly megabytes: number;
  /** True: all of its profiles. */
  readonly patroni: boolean | Profile;
};

type Kill = {
  readonly from: string;
  readonly to: string;
  readonly gapMs: number;
  readonly rejoinMs: number;
};

const killTimeoutMs = 600_000;
const lastAnswersMs = 300;
/** Nodes remember their waits for a minute, and a silent leader is given that much more time. A freeze is such a wait. */
const settleMs = { kill: 2_000, freeze: 61_000 };
const storyLines = 250;

/** Event by event, so that no polling interval blurs the figures. */
class Eye {
  #picture: ClusterPicture | undefined;
  readonly #waiters = new Set<() => void>();
  readonly #close: () => void;

  constructor(cluster: TestCluster) {
    this.#close = followPicture(
      cluster.open,
      (picture) => {
        this.#picture = picture;
        for (const wake of this.#waiters) {
          wake();
        }
      },
      0,
    );
  }

  [Symbol.dispose](): void {
    this.#close();
  }

  /** performance.now() when the condition was seen to hold. */
  async seen(what: string, holds: (picture: ClusterPicture) => boolean): Promise<number> {
    return new Promise((resolve, reject) => {
      const wake = (): void => {
        if (this.#picture === undefined || !holds(this.#picture)) {
          return;
        }
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve(performance.now());
      };
      const timer = setTimeout(() => {
        this.#waiters.delete(wake);
        reject(new Error(`${what} was not seen within ${killTimeoutMs} ms`));
      }, killTimeoutMs);
      this.#waiters.add(wake);
      wake();
    });
  }
}

/** Without a node: the URL that `quorate up` prints. */
function gatewayOf(cluster: TestCluster, id?: string): string {
  const url = new URL(gatewayUrl(cluster.open) ?? "");
  url.port = id === undefined ? url.port : String(cluster.node(id).ports.pooler);
  return url.href;
}

async function killOnce(cluster: TestCluster, append: AppendClient, fault: FaultName): Promise<Kill> {
  const from = await cluster.leader();
  const killedMs = performance.now();
  const endFault = faults[fault].strike(cluster, from);
  // A backend that outlives its postmaster may answer once more, so this waits for a later row.
  const acked = append.ackAfter(killedMs + lastAnswersMs);
  const late = delay(killTimeoutMs, undefined, { ref: false });
  const isAcked = (await Promise.race([acked, late]).finally(endFault)) !== undefined;
  if (!isAcked) {
    throw new Error(`no row was acknowledged within ${killTimeoutMs} ms`);
  }
  // Only now, because a watcher takes processor time from the leader change.
  using eye = new Eye(cluster);
  const rejoinedMs = await eye.seen(`${from} to stream again`, ({ leader, nodes }) => {
    const node = nodes.find(({ id }) => id === from);
    return leader !== null && leader !== from && node?.streaming === true;
  });
  const to = await cluster.leader();
  return { from, to, gapMs: append.longestGapSince(killedMs).gapMs, rejoinMs: rejoinedMs - killedMs };
}

/** Through the CLI, like an operator. The gap is that of the client, not what the verb takes. */
async function handOver(cluster: TestCluster, append: AppendClient): Promise<Kill> {
  using eye = new Eye(cluster);
  const from = await cluster.leader();
  const to = cluster.ids[(cluster.ids.indexOf(from) + 1) % cluster.ids.length] ?? from;
  const fromMs = performance.now();
  // What comes before the pause, such as a checkpoint, leaves the old leader at work.
  const left = eye.seen(`${from} to stop leading`, ({ leader }) => leader !== from);
  const rejoined = eye.seen(
    `${from} to stream`,
    ({ leader, nodes }) => leader === to && nodes.find(({ id }) => id === from)?.streaming === true,
  );
  const { code, stderr } = await quorate("switchover", "--to", to, "--dir", cluster.dir);
  if (code !== 0) {
    throw new Error(stderr);
  }
  await append.ackAfter();
  const rejoinMs = (await rejoined) - (await left);
  return { from, to, gapMs: append.longestGapSince(fromMs).gapMs, rejoinMs };
}

async function run(options: Options): Promise<void> {
  const cleanups: (() => Promise<void> | void)[] = [];
  const say = (line: string): void => {
    if (!options.json) {
      console.log(line);
    }
  };
  try {
    const cluster = await TestCluster.start(
      { teardown: (clean) => cleanups.push(clean) },
      { nodes: options.nodes, asMachines: true, backup: true, settings: { allow_alter_system: "on" } },
    );
    await cluster.waitUntilWhole();
    await createAppendLog(cluster);
    let entry = gatewayOf(cluster);
    const pgbench = new Pgbench({ bin: cluster.bin, urlOfAll: entry }, options);
    await pgbench.initialize();
    const append = new AppendClient(() => [entry]);
    cleanups.unshift(
      () => pgbench.stop(),
      () => append.stop(),
    );
    pgbench.start();
    append.start();
    await append.ackAfter();
    const kills: Kill[] = [];
    cleanups.unshift(async () => {
      if (kills.length < options.kills) {
        console.error(await cluster.story(1_000));
      }
    });
    for (let i = 1; i <= options.kills; i++) {
      if (faults[options.fault].takesGateway) {
        const leader = await cluster.leader();
        await append.stop();
        entry = gatewayOf(
          cluster,
          cluster.ids.find((id) => id !== leader),
        );
        append.start();
      }
      await delay(options.settleMs); // let the load run
      const prepared = options.case && (await prepareCase(options.case, cluster, options.megabytes));
      if (prepared !== undefined) {
        say(prepared.what);
      }
      const kill = await (options.planned ? handOver : killOnce)(cluster, append, options.fault);
      await prepared?.undo();
      kills.push(kill);
      const gap = Math.round(kill.gapMs);
      say(
        `${options.planned ? "handover" : options.fault} ${i}: ${kill.from} → ${kill.to}, write gap ${gap} ms, streams again after ${Math.round(kill.rejoinMs)} ms`,
      );
      if (options.stories) {
        say(await cluster.story(storyLines));
      }
      await cluster.waitUntilWhole(killTimeoutMs);
    }
    await append.stop();
    await pgbench.stop();
    const verdict = await judgeCluster(cluster, [append]);
    await cluster.down();
    const peers = options.patroni ? await patroniBeside(options, cluster.bin, say) : [];
    report(options, kills, append, verdict, peers);
  } finally {
    for (const clean of cleanups) {
      await clean();
    }
  }
}

async function patroniBeside(
  options: Options,
  bin: string,
  say: (line: string) => void,
): Promise<PatroniResult[]> {
  const programs = await patroniPrograms();
  say(programs.versions);
  const results: PatroniResult[] = [];
  for (const profile of profiles.filter((each) => options.patroni === true || each === options.patroni)) {
    results.push(await measurePatroni({ programs, bin, nodes: options.nodes, profile }, options, say));
  }
  return results;
}

function report(
  options: Options,
  kills: readonly Kill[],
  append: AppendClient,
  verdict: Awaited<ReturnType<typeof judgeCluster>>,
  patroni: readonly PatroniResult[],
): void {
  const gap = summarize(kills.map(({ gapMs }) => gapMs));
  const rejoin = summarize(kills.map(({ rejoinMs }) => rejoinMs));
  const lost = new Set(Object.values(verdict.lost).flat()).size;
  const different = new Set(Object.values(verdict.contents).map((each) => JSON.stringify(each))).size > 1;
  const damaged = Object.values(verdict.damage).flat();
  const errors = Object.fromEntries(append.errors);
  if (options.json) {
    console.log(
      JSON.stringify({
        kills: kills.length,
        ...(!options.planned && { fault: options.fault }),
        ...(options.case && { case: options.case, megabytes: options.megabytes }),
        gap,
        rejoin,
        acked: append.acks.length,
        errors,
        lost,
        different,
        damaged,
        ...(options.patroni && { patroni }),
      }),
    );
  } else {
    console.log("");
    console.log(
      `${kills.length} ${options.planned ? "handovers" : faults[options.fault].what}, ${options.nodes} nodes, pgbench with ${options.clients} clients`,
    );
    console.log(formatRow("", ["min", "p50", "p99", "max"]));
    console.log(formatRow("write gap, ms", [gap.min, gap.p50, gap.p99, gap.max]));
    console.log(formatRow("streams again, ms", [rejoin.min, rejoin.p50, rejoin.p99, rejoin.max]));
    console.log(`acknowledged rows ${append.acks.length}, of these lost ${lost}`);
    console.log(`errors of the client by code: ${JSON.stringify(errors)}`);
    console.log(
      `contents of the nodes ${different ? "DIFFER" : "equal"}; amcheck: ${damaged.join("; ") || "clean"}`,
    );
    for (const { profile, gap: theirs, leaderChanges, acked, lost } of patroni) {
      console.log(formatRow(`Patroni, ${profile}`, [theirs.min, theirs.p50, theirs.p99, theirs.max]));
      const ratio = (theirs.p50 / gap.p50).toFixed(1);
      console.log(`  ${ratio} × our gap; ${leaderChanges} leader changes; ${lost} of ${acked} rows lost`);
    }
  }
  if (lost > 0 || different || damaged.length > 0) {
    process.exitCode = 1;
  }
}

const command = new Command("bench:failover")
  .description("kill the leader under load and measure the write gap")
  .option("--kills <count>", "how often", Number, 10)
  .option("--nodes <count>", "size of the cluster", Number, 3)
  .option("--clients <count>", "clients of pgbench", Number, 4)
  .option("--scale <count>", "scale of pgbench", Number, 2)
  .option(
    "--settle-ms <ms>",
    `load before each fault (default: ${settleMs.kill}; before a freeze ${settleMs.freeze})`,
    Number,
  )
  .option("--planned", "hand leadership over", false)
  .addOption(
    new Option("--fault <name>", "what happens to the leader")
      .choices(Object.keys(faults))
      .default("kill")
      .conflicts("planned"),
  )
  .addOption(
    new Option(
      "--case <name>",
      "one follower far behind at each kill, or much WAL before each handover",
    ).choices(failoverCases),
  )
  .option("--megabytes <count>", "of WAL, for --case", Number, 1_024)
  .addOption(
    new Option(
      "--patroni [settings]",
      "then the same for Patroni, with its defaults, its fastest settings, or both",
    )
      .choices(profiles)
      .default(false)
      .conflicts(["planned", "case", "fault"]),
  )
  .option("--stories", "what all components said about each kill", false)
  .option("--json", "one line for programs", false)
  .parse();

const given = command.opts<Omit<Options, "settleMs"> & { readonly settleMs?: number }>();
await run({
  ...given,
  settleMs: given.settleMs ?? settleMs[given.fault === "kill" ? "kill" : "freeze"],
  planned: given.planned || given.case === "much-wal",
}).catch((error: unknown) => {
  console.error(`bench:failover: ${messageOf(error)}`);
  process.exitCode = 1;
});
process.exit();
