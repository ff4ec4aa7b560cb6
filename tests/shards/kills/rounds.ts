/** A round holds transfers at their steps, checks on the shards that they are there, kills, and lets them go. */

import { messageOf, poll, sendSignal, sleep } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import type { Random } from "@quorate/lab/random.ts";
import type pg from "pg";
import type { Gateway } from "./gateway.ts";
import type { HoldingProxy } from "./proxy.ts";
import { type Step, steps } from "./steps.ts";
import type { Victim } from "./tally.ts";
import { type Plan, Transfer } from "./transfer.ts";
import { patiently, type Watch } from "./watch.ts";

/** One that does rounds, one after the other. */
export type Lane = { readonly gateway: Gateway; readonly random: Random };
/** `orchestrator`: that shard's is killed, too, while it changes the leader. */
export type NodeKill = { readonly victim: "leader" | "decider" | "sidecar"; readonly orchestrator?: true };
export type RoundsParts = {
  readonly cluster: ShardedCluster;
  readonly watch: Watch;
  readonly proxy: HoldingProxy;
  /** By shard. They are used in turn, so that no transfer waits for one in doubt. */
  readonly accounts: ReadonlyMap<string, readonly number[]>;
};

type Wanted = Pick<Plan, "step" | "forge"> & { readonly shards: readonly string[] };
const all = ["s1", "s2", "s3"];
const stepsAtOnce = 3;
/** The last request of a dead gateway may arrive before, while or after its transaction is aborted. */
const mostLateMs = 3_500;

export class Rounds {
  readonly transfers = new Map<string, Transfer>();
  readonly counts: Record<string, number> = {};
  readonly #parts: RoundsParts;
  readonly #late = new Set<Promise<void>>();

  constructor(parts: RoundsParts) {
    this.#parts = parts;
  }

  count(name: string): void {
    this.counts[name] = (this.counts[name] ?? 0) + 1;
  }

  #killed(victim: Victim, transfers: readonly Transfer[]): void {
    this.count(victim);
    for (const { plan } of transfers) {
      this.count(`${victim}: ${plan.step?.name}`);
    }
  }

  #make({ shards, step, forge }: Wanted, random: Random): Transfer {
    const { watch, proxy, accounts } = this.#parts;
    const number = this.transfers.size;
    const amount = random.whole(1, 50);
    const parts = shards.map((shard, at) => {
      const own = accounts.get(shard) ?? [];
      return {
        shard,
        account: own[number % own.length] ?? 0,
        amount: at === 0 ? amount * (1 - shards.length) : amount,
      };
    });
    const transfer = new Transfer({ name: `transfer-${number}-`, parts, step, forge }, watch);
    this.transfers.set(transfer.plan.name, transfer);
    proxy.followed.set(transfer.plan.name, transfer);
    return transfer;
  }

  /**
   * One transfer is acknowledged first. `act` gets those of the others that are at their steps, unless there are none.
   * Whatever keeps them from getting there, such as another lane's kill, is counted.
   */
  async hold(
    lane: Lane,
    wanted: readonly Wanted[],
    act: (held: Transfer[]) => Promise<boolean>,
  ): Promise<boolean> {
    const { gateway, random } = lane;
    const first = this.#make({ shards: wanted[0]?.shards ?? all, step: undefined }, random);
    const transfers = wanted.map((each) => this.#make(each, random));
    const clients: pg.Client[] = [];
    await gateway.untilListening();
    await this.#parts.watch.untilUp();
    const arrive = async (): Promise<Transfer[]> => {
      for (const [at, transfer] of transfers.entries()) {
        const client = await gateway.connect();
        clients.push(client);
        if (at === 0) {
          await first.book(client);
          await first.commit(client);
        }
        await transfer.book(client);
      }
      await Promise.all(
        transfers.map((transfer, at) => {
          void transfer.commit(clients[at] as pg.Client);
          return transfer.reach();
        }),
      );
      const there = await Promise.all(transfers.map((transfer) => transfer.isAtItsStep()));
      return transfers.filter((_, at) => there[at]);
    };
    const held = await arrive().catch((error: unknown) => {
      this.count(`missed (${messageOf(error).replace(/\d+/g, "#").slice(0, 60)})`);
      return [];
    });
    const acted = held.length > 0 && (await act(held));
    if (!acted) {
      this.count("rounds without a kill");
    }
    for (const transfer of transfers) {
      this.#letGo(transfer, acted ? random : undefined);
    }
    await Promise.all(transfers.map(({ answered }) => answered));
    await Promise.all(clients.map((client) => client.end()));
    return acted;
  }

  #letGo(transfer: Transfer, random: Random | undefined): void {
    transfer.hinderNoMore();
    const afterMs = random?.chance(0.3) ? random.whole(0, mostLateMs) : 0;
    const late = sleep(afterMs).then(() => {
      transfer.letGo(() => random?.chance(0.5) ?? true);
      this.#late.delete(late);
    });
    this.#late.add(late);
  }

  /** Until nothing is held, on its way or prepared. */
  async rest(): Promise<void> {
    await Promise.all(this.#late);
    const { cluster, watch } = this.#parts;
    const openSql = "select from pg_stat_activity where usename = 'app' and backend_xid is not null";
    const quiet = async () =>
      (await Promise.all(cluster.names.map((name) => watch.query(name, openSql)))).flat().length === 0;
    await poll(() => quiet().catch(() => false), { what: "all transactions to end", ...patiently });
    await watch.untilResolved();
  }

  killGateway(lane: Lane, step: Step, forge?: Plan["forge"]): Promise<boolean> {
    const shards = lane.random.shuffle(all).slice(0, step.prepared === "some" ? 3 : lane.random.whole(2, 3));
    return this.hold(lane, [{ shards, step, forge }], async (held) => {
      await lane.gateway.kill();
      this.#killed("gateway", held);
      return true;
    });
  }

  /** Home decides if it takes part, and else the first shard. */
  #wantedFor(shard: string, decides: boolean, random: Random, hasFollowers: boolean): Wanted[] {
    const others = all.filter((each) => each !== shard);
    const other = shard === "s2" ? "s3" : "s2";
    const shardsFor = ({ prepared }: Step): string[] => {
      if (prepared === "some" || (random.chance(0.3) && decides === (shard === "s1"))) {
        return random.shuffle(all);
      }
      return decides ? [shard, shard === "s1" ? random.pick(others) : other] : [random.pick(others), shard];
    };
    const possible = steps.filter(({ prepared }) => prepared !== "some" || decides === (shard === "s1"));
    const ofQuorum = possible.filter(
      ({ obstacle, order }) => obstacle === "quorum" && decides === (order === "decide"),
    );
    const chosen = random.chance(0.2)
      ? [random.pick(possible.filter(({ resolver }) => resolver))]
      : [
          ...random
            .shuffle(possible.filter(({ obstacle, resolver }) => obstacle !== "quorum" && !resolver))
            .slice(0, stepsAtOnce),
          ...(hasFollowers && random.chance(0.5) ? [random.pick(ofQuorum)] : []),
        ];
    return chosen.map((step) => ({ step, shards: shardsFor(step) }));
  }

  /** In half of these rounds the gateway dies, too. Afterwards all that was in doubt has been finished. */
  async killNode(lane: Lane, kill: NodeKill): Promise<boolean> {
    const { cluster, watch } = this.#parts;
    const { random, gateway } = lane;
    const decides = kill.victim === "sidecar" ? random.chance(0.5) : kill.victim === "decider";
    const name = random.pick(decides ? ["s1", "s1", "s2", "s3"] : ["s2", "s3"]);
    const shard = cluster.shard(name);
    const followers = shard.ids.length - 1;
    const orchestrator = () =>
      livePid(paths.orchestratorPid(shard.dir, shard.open.file.orchestrators[0]?.id ?? ""));
    const isWhole = () => watch.view(name).followers.length === followers && orchestrator();
    await poll(isWhole, { what: `all nodes of ${name}`, ...patiently });
    const wanted = this.#wantedFor(name, decides, random, followers > 0 && kill.victim !== "sidecar");
    const acted = await this.hold(lane, wanted, async (held) => {
      const { leader } = watch.view(name);
      if (leader === undefined) {
        return false;
      }
      const outageEnds = watch.outage();
      const stopped: number[] = [];
      const unconfirmed = held.find(({ plan }) => plan.step?.obstacle === "quorum");
      const missed = await unconfirmed?.withoutQuorum(name, stopped).catch(() => unconfirmed);
      const hit = held.filter((each) => each !== missed);
      const pid =
        kill.victim === "sidecar" ? shard.killSidecar(leader.node) : shard.killPostgres(leader.node);
      for (const walsender of stopped) {
        sendSignal(walsender, "SIGKILL");
      }
      this.#killed(kill.victim, hit);
      if (random.chance(0.5)) {
        await gateway.kill();
        this.#killed("gateway", hit);
      }
      const isBack = async (): Promise<boolean> =>
        kill.victim === "sidecar"
          ? ![undefined, pid].includes(livePid(paths.sidecarPid(shard.dir, leader.node))) &&
            (await shard.picture()).leader !== null
          : (watch.view(name).leader?.term ?? 0) > leader.term;
      if (kill.orchestrator) {
        await sleep(random.whole(0, 100));
        const changer = (await isBack()) ? undefined : orchestrator();
        if (changer !== undefined) {
          sendSignal(changer, "SIGKILL");
          this.#killed("orchestrator", hit);
        }
      }
      for (const transfer of held.filter(() => random.chance(0.5))) {
        transfer.letGo();
      }
      await poll(isBack, { what: `${name} to be back`, ...patiently, intervalMs: 50 }).finally(outageEnds);
      return true;
    });
    await watch.untilResolved();
    return acted;
  }
}
