/**
 * Two regions in the simulator's world: a switch, a disaster, operators who promote, and the way back. Beside I1 to I9
 * within each era, it checks:
 *
 * - R1: a promotion that has promised no loss loses nothing.
 * - R2: what a promoted region has acknowledged survives another promotion of that region.
 * - R3: every acknowledged write stays on some disk.
 * - R4: a node that knows of an era commits nothing in an older one.
 */
import { type CohortGoal, eraOf, findPolicy, type NodeId, nodeId, standbyOf } from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import type { LogRecord } from "../log.ts";
import type { Machine } from "../node-host.ts";
import { standbyRules } from "../rulesets.ts";
import type { WorldPlan } from "../script.ts";
import { type RunResult, World } from "../world.ts";
import { EraChecker } from "./era-checker.ts";
import { EraDesk } from "./era-desk.ts";

const stories = [
  "switch",
  "promote",
  "promote twice",
  "promote both",
  "die in a switch",
  "recover",
  "recover twice",
] as const;
type Story = (typeof stories)[number];

export type RegionResult = RunResult & {
  readonly story: Story;
  /** Eras that were proposed, and whether the cluster ended in one. */
  readonly proposals: number;
  readonly isInEra: boolean;
  readonly lostWrites: number;
  readonly putAside: number;
};

/** From the record on disk to the fence in Postgres. */
const fenceMs = 250;

export const storyOf = (seed: number): Story => stories[seed % stories.length] ?? "switch";

function planOf(seed: number, random: Random): WorldPlan {
  const nodes = Array.from({ length: 6 }, (_, at) => ({
    id: nodeId(`n${at + 1}`),
    zone: at < 3 ? "a" : at < 5 ? "b" : "c",
    region: at < 3 ? "a" : "b",
  }));
  return {
    ...{ seed, nodes, founders: nodes.map(({ id }) => id), steps: [] },
    policy: random.chance(0.4) || storyOf(seed) === "promote both" ? standbyRules.sync : standbyRules.async,
    ...{ orchestrators: 3, automatic: true, pace: "calm", clockRates: {}, heartbeatMs: 100, leaseMs: 0 },
    ...{ clients: 2, thinkMs: 60, reads: 0, safetyMs: random.between(3_000, 5_000) },
    ...{ loss: random.pick([0, 0, 0.02]), duplicate: 0.05, stall: random.pick([0, 0.02]), stallMs: 100 },
  };
}

const writesIn = (records: readonly LogRecord[]): number[] =>
  records.flatMap(({ body }) => (body.kind === "data" ? body.write : []));

class RegionWorld extends World {
  readonly story: Story;
  readonly desk = new EraDesk(this);
  readonly #random: Random;
  lostWrites = 0;

  constructor(seed: number, keepTrace: boolean) {
    const random = Random.stream(seed, "regions");
    super(planOf(seed, random), keepTrace, (disks) => new EraChecker(disks));
    this.#random = random;
    this.story = storyOf(seed);
    this.#witness.onCommit = (node, term) => {
      const sinceMs = this.queue.nowMs - (this.desk.storedAtMs.get(node) ?? 0);
      const machine = this.machines.get(node);
      if (machine?.sidecarUp && term < (machine.era?.term ?? 0) && sinceMs > fenceMs) {
        this.checker.fail(
          "R4",
          `${node} commits in term ${term}, although it knows era ${machine.era?.term}`,
        );
      }
    };
    this.#tell();
    this.#operate();
  }

  get #witness(): EraChecker {
    return this.checker as EraChecker;
  }

  #in(region: string): Machine[] {
    return this.plan.nodes.flatMap(({ id, region: own }) => (own === region && this.machines.get(id)) || []);
  }

  #at(atMs: number, fault: () => void): void {
    this.queue.at(atMs, () => this.healed || fault());
  }

  #cut(these: readonly string[], those: readonly string[], fromMs: number, untilMs: number): void {
    for (const [a, b] of these.flatMap((one) => those.map((other) => [one, other] as const))) {
      this.#at(fromMs, () => [this.network.block(a, b), this.network.block(b, a)]);
      this.#at(untilMs, () => [this.network.unblock(a, b), this.network.unblock(b, a)]);
    }
  }

  #switchOff(machine: Machine, fromMs: number, untilMs: number): void {
    this.#at(fromMs, () => machine.powerCut());
    this.#at(untilMs, () => machine.boot());
  }

  #goal(primary: string, nodes: CohortGoal["nodes"], sync: boolean): CohortGoal {
    const policy = findPolicy("standby-region") as CohortGoal["policy"];
    return { policy, options: { primary, ...(sync && { sync }) }, nodes, observers: [], leaving: [] };
  }

  /** The faults and the commands of the story. */
  #tell(): void {
    const random = this.#random;
    const { story } = this;
    const [a, b] = [this.#in("a"), this.#in("b")];
    const names = (machines: readonly Machine[]): NodeId[] => machines.map(({ id }) => id);
    const [west, east] = [
      [...names(a), "o1"],
      [...names(b), "o2", "o3"],
    ];
    const disasterMs = random.between(900, 1_500);
    const backMs = disasterMs + random.between(story === "recover twice" ? 2_500 : 400, 4_000);
    if (story === "switch" || story === "die in a switch") {
      const goal = this.#goal("b", this.plan.nodes, this.plan.policy === standbyRules.sync);
      const pursue = () => this.orchestrators[2]?.desk.pursue(goal, 2_000, () => undefined);
      this.#at(disasterMs - random.between(0, 300), pursue);
    }
    if (story === "switch") {
      this.#switchOff(random.pick([...a, ...b]), disasterMs + random.between(-300, 100), backMs);
      return;
    }
    // One node of b gets more than the others, and is away when they are asked.
    const ahead = random.pick(b);
    const commandMs = disasterMs + random.between(350, 600);
    const againMs = commandMs + random.between(400, 900);
    this.#at(disasterMs, () => this.network.slow("o2", ahead.id, random.pick([0, 60])));
    if (story === "recover twice" || random.chance(0.7)) {
      const others = b.filter((each) => each !== ahead);
      this.#cut(names(a), names(others), disasterMs - random.between(50, 400), disasterMs + 50);
      if (story === "recover twice") {
        this.#switchOff(ahead, disasterMs, againMs);
      } else if (story !== "promote twice" && random.chance(0.5)) {
        this.#switchOff(ahead, disasterMs, disasterMs + random.between(500, 3_000));
      }
    }
    if (story === "promote both" || random.chance(0.5)) {
      this.#cut(west, east, disasterMs, backMs);
    } else {
      for (const machine of a) {
        this.#switchOff(machine, disasterMs + random.between(0, 30), backMs + random.between(0, 600));
      }
    }
    const [first, third] = random.shuffle(b.filter((each) => each !== ahead)) as [Machine, Machine];
    const second = random.chance(0.8) ? ahead : third;
    this.#at(commandMs, () => this.desk.command(first, story.startsWith("recover") ? undefined : "b"));
    if (story === "promote twice") {
      // Each misses the other, so they have different founders.
      const missed = random.chance(0.25) ? names(b).filter((id) => id !== second.id) : [first.id];
      this.#cut(missed, [second.id], commandMs - 10, commandMs + random.between(100, 2_000));
      this.#at(commandMs + random.between(0, random.pick([10, 10, 600])), () =>
        this.desk.command(second, "b"),
      );
    } else if (story === "promote both") {
      this.#at(commandMs + random.between(-100, 100), () => this.desk.command(random.pick(a), "a"));
    } else if (story === "recover twice") {
      // A founder dies just when the node that was ahead comes back.
      this.#switchOff(first, againMs, againMs + 1_500);
      this.#at(againMs + 450, () => this.desk.command(third, undefined));
    }
    const killChance = random.pick([0, 0.1, 0.3]);
    this.desk.onStored = () => {
      const [nowMs, victim] = [this.queue.nowMs, random.pick(b)];
      if (random.chance(killChance)) {
        this.#switchOff(victim, nowMs + random.between(0, 150), nowMs + random.between(200, 1_200));
      }
      if (random.chance(killChance)) {
        this.#at(nowMs + random.between(0, 200), () => this.orchestrators[1]?.crash());
        this.#at(nowMs + 300, () => this.orchestrators[1]?.start());
      }
    };
  }

  /** An operator repeats a command that hangs, and a leader brings the other nodes back into its cohort. */
  #operate(): void {
    this.queue.after(this.#random.between(400, 900), () => this.#operate());
    const open = [...this.machines.values()].filter(({ era }) => era !== undefined && era.stage !== "done");
    if (open.length > 0) {
      const at = this.#random.pick(open);
      this.desk.command(at, at.era && standbyOf(at.era.first)?.primary);
    }
    const leader = this.leader();
    const ruleset = leader?.postgres?.appliedRuleset;
    const desk = this.orchestrators[2]?.desk;
    const primary = ruleset ? standbyOf(ruleset)?.primary : undefined;
    if (
      leader?.era?.stage === "done" &&
      primary !== undefined &&
      ruleset?.cohort.length !== 6 &&
      !desk?.atWork
    ) {
      const streaming = leader.view().followers.map(({ node }) => node);
      const isThere = (id: NodeId): boolean =>
        streaming.includes(id) || ruleset?.cohort.some((each) => each.id === id) === true;
      const nodes = this.plan.nodes.filter(({ id }) => isThere(id));
      desk?.pursue(this.#goal(primary, nodes, false), 300, () => undefined);
    }
  }

  protected override checkHistory(): void {
    const term = this.leader()?.postgres?.leading?.term ?? 0;
    const { committed } = this.#witness.of(term);
    const { begun } = this.desk;
    const isOneRegion = begun.every(({ region }) => region === begun[0]?.region);
    const kept = new Set(writesIn(committed));
    const lost = this.history.writes.flatMap(({ answeredMs }, at) =>
      answeredMs === null || kept.has(at) ? [] : at,
    );
    this.lostWrites = lost.length;
    if (isOneRegion && begun.every(({ isLossless }) => isLossless)) {
      if (lost.length > 0) {
        this.checker.fail("R1", `the writes ${lost} are lost, although nobody has agreed to a loss`);
      }
      this.history.check(committed);
    }
    const records = [...this.machines.values()].flatMap(({ disks }) => disks.flatMap((disk) => disk.records));
    for (const write of lost) {
      const record = records.find(({ body }) => body.kind === "data" && body.write === write);
      if (record === undefined) {
        this.checker.fail("R3", `write ${write} was acknowledged, and is on no disk`);
      } else if (eraOf(record.term) > 0 && isOneRegion && begun[0]?.region !== undefined) {
        this.checker.fail("R2", `write ${write} of term ${record.term} is lost by another promotion`);
      }
    }
  }
}

export function runRegions(seed: number, keepTrace = false): RegionResult {
  const world = new RegionWorld(seed, keepTrace);
  const result = world.run();
  return {
    ...result,
    story: world.story,
    proposals: world.desk.begun.length,
    isInEra: eraOf(world.leader()?.postgres?.leading?.term ?? 0) > 0,
    lostWrites: world.lostWrites,
    putAside: [...world.machines.values()].filter(({ lost }) => lost.length > 0).length,
  };
}
