/**
 * Worlds in which the leader dies while one, two or all servers are in a state that lasts until there is a leader again.
 *
 * - If they only refuse sessions, an ordinary election must succeed (I8).
 * - If they refuse the other nodes, an operator runs `cluster recover`. The cause may vanish at any moment, so that an
 *   ordinary election races with the recovery. No acknowledged write may be lost (R1).
 */
import { eraOf, nodeId } from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import type { Machine } from "../node-host.ts";
import type { WorldPlan } from "../script.ts";
import { quietWorld } from "../storms.ts";
import { type RunResult, World } from "../world.ts";
import { EraChecker } from "./era-checker.ts";
import { EraDesk } from "./era-desk.ts";

type Refused = "sessions" | "logins";

export type StuckResult = RunResult & {
  readonly story: `servers refuse ${Refused}`;
  readonly isInEra: boolean;
  readonly lostWrites: number;
};

const crashAtMs = 1_000;

function planOf(seed: number): WorldPlan {
  const nodes = [1, 2, 3].map((at) => ({ id: nodeId(`n${at}`), zone: `z${at}`, region: "b" }));
  const calm = { pace: "calm", clockRates: {}, leaseMs: 0, heartbeatMs: 150 } as const;
  return {
    ...quietWorld(seed, nodes, 0),
    ...calm,
    automatic: true,
    clients: 1,
    reads: 0,
    thinkMs: 150,
    safetyMs: 20_000,
    steps: [],
  };
}

class StuckWorld extends World {
  readonly refuses: Refused;
  lostWrites = 0;
  readonly #desk = new EraDesk(this);
  readonly #random: Random;
  #affected: readonly Machine[] = [];

  constructor(seed: number, keepTrace: boolean) {
    super(planOf(seed), keepTrace, (disks) => new EraChecker(disks));
    this.#random = Random.stream(seed, "stuck");
    this.refuses = seed % 4 === 0 ? "sessions" : "logins";
    this.queue.at(crashAtMs, () => this.#begin());
  }

  #begin(): void {
    const all = this.#random.shuffle([...this.machines.values()]);
    const leader = this.leader() ?? this.checker.fail("I8", "no leader in a calm world");
    this.#affected = all.slice(0, this.refuses === "sessions" ? 1 + this.#random.below(3) : 3);
    // One follower lacks the last commits.
    this.network.slow(leader.id, all.find((each) => each !== leader)?.id ?? "", 400);
    this.queue.after(350, () => {
      for (const machine of this.#random.chance(0.5) ? all : [leader]) {
        machine.crashPostgres();
      }
      this.#tick();
      this.#operate();
    });
  }

  /** A restart doesn't help. A leader does, and then the faults are over. */
  #tick(): void {
    const isOver = this.leader() !== null || this.healed;
    for (const machine of this.machines.values()) {
      if (machine.postgres !== null) {
        machine.postgres.refuses = !isOver && this.#affected.includes(machine) ? this.refuses : null;
      }
    }
    if (isOver) {
      this.#affected = [];
    } else if (this.refuses === "sessions" && this.queue.nowMs >= this.plan.safetyMs - 100) {
      this.checker.fail("I8", "no leader while servers refuse sessions");
    } else {
      this.queue.after(20, () => this.#tick());
    }
  }

  #operate(): void {
    const isOpen = [...this.machines.values()].some(({ era }) => era !== undefined && era.stage !== "done");
    if (this.refuses === "sessions" || (this.healed && !isOpen)) {
      return;
    }
    this.#desk.onStored = () => {
      // The nodes that haven't stored the era yet may still elect a leader.
      if (!this.healed && this.#random.chance(0.3)) {
        this.#affected = [];
        this.#isolateForAWhile(this.#random.pick([...this.machines.values()]));
      }
    };
    this.#desk.command(this.#random.pick([...this.machines.values()]), undefined);
    this.queue.after(this.#random.between(1_000, 3_000), () => this.#operate());
  }

  #isolateForAWhile({ id }: Machine): void {
    const others = [...this.machines.keys(), ...this.orchestrators.map(({ name }) => name)];
    for (const other of others.filter((each) => each !== id)) {
      this.network.block(id, other);
      this.network.block(other, id);
    }
    this.queue.after(this.#random.between(200, 5_000), () => {
      for (const other of others) {
        this.network.unblock(id, other);
        this.network.unblock(other, id);
      }
    });
  }

  protected override checkHistory(): void {
    const { committed } = (this.checker as EraChecker).of(this.leader()?.postgres?.leading?.term ?? 0);
    const kept = new Set(committed.flatMap(({ body }) => (body.kind === "data" ? body.write : [])));
    const lost = this.history.writes.flatMap(({ answeredMs }, at) =>
      answeredMs === null || kept.has(at) ? [] : at,
    );
    this.lostWrites = lost.length;
    if (lost.length > 0) {
      this.checker.fail("R1", `the writes ${lost} are lost, although no disk is`);
    }
  }
}

export function runStuck(seed: number, keepTrace = false): StuckResult {
  const world = new StuckWorld(seed, keepTrace);
  const result = world.run();
  const isInEra = eraOf(world.leader()?.postgres?.leading?.term ?? 0) > 0;
  return { ...result, story: `servers refuse ${world.refuses}`, isInEra, lostWrites: world.lostWrites };
}
