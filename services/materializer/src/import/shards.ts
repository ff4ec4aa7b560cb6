/**
 * A sharded database in a major upgrade (docs/internals/decisions.md#0022-a-twin-beside-each-node): one import from each old shard into its twin, all in one
 * workflow. Each has its gates, and sees a plain database. Only home's record says which side serves, and only home has a
 * route for gateways. So one commit switches all shards.
 */
import { isDeepStrictEqual } from "node:util";
import { codeOf, messageOf, sleep } from "@quorate/common";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import type { MapVersion } from "@quorate/sharding/sql/shard-map-copy.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import { materializerErrors } from "../error-codes.ts";
import type { Fence, Mover, Settled, Surroundings, SwitchOptions, Turn } from "../mover.ts";
import { connect, type Server, scoped, withSession } from "../server.ts";
import { pauseGateways } from "../shards/pause.ts";
import type { StreamPlan } from "../stream/plan.ts";
import { column } from "./catalog.ts";
import { ImportMover } from "./mover.ts";
import { checkMaps, loadMaps, type Parts, raiseMaps, readMapVersion } from "./shard-maps.ts";
import { type Import, importOf } from "./sides.ts";
import { oldServer, specAt } from "./source.ts";

/** `asShard`: for sessions that see the map. */
export type Part = { readonly it: Import; readonly asShard: Readonly<Record<Side, Server>> };

type Running = Part & { readonly mover: ImportMover };

const lookEveryMs = 2;
const preparedSql =
  "select from pg_prepared_xacts where database = current_database() and gid like 'quorate:%'";

export const asPlain = (server: Server): Server => ({
  ...server,
  async address() {
    const address = await server.address();
    return { ...address, options: `${address.options ?? ""} ${asPlainOption}` };
  },
});

/** Waits for all, also after a failure: nothing of this turn may still be at work when the next one begins. */
async function all<T>(works: readonly Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(works);
  return Promise.all(works);
}

export class ShardsMover implements Mover {
  readonly #parts: readonly Running[];
  readonly #home: Running;
  readonly #imports: Parts;
  /** Of the serving side, when the last switch was ready. */
  #version: MapVersion | undefined;

  /** Home first. */
  constructor(parts: readonly Part[]) {
    this.#parts = parts.map((part) => ({ ...part, mover: new ImportMover(part.it) }));
    this.#home = this.#parts[0] as Running;
    this.#imports = [this.#home.it, ...parts.slice(1).map(({ it }) => it)];
  }

  #onEach<T>(work: (mover: ImportMover) => Promise<T>): Promise<T[]> {
    return all(this.#parts.map(({ mover }) => work(mover)));
  }

  async #homeLast<T>(work: (mover: ImportMover) => Promise<T>): Promise<T[]> {
    return [
      ...(await all(this.#parts.slice(1).map(({ mover }) => work(mover)))),
      await work(this.#home.mover),
    ];
  }

  async prepare(turn: Turn): Promise<void> {
    await this.#homeLast((mover) => mover.prepare(turn));
  }

  settle(turn: Turn): Promise<Settled> {
    return this.#home.mover.settle(turn);
  }

  /** Home lets the gateways go on, so it is last. A shard that is away keeps no other one closed. */
  async open(serving: Side, turn: Turn): Promise<void> {
    const others = this.#imports
      .slice(1)
      .map(({ [serving]: { server, gate } }) =>
        withSession(server, turn.signal, (session) => gate.open(session, turn)),
      );
    await Promise.allSettled(others);
    await this.#home.mover.open(serving, turn);
    await Promise.all(others);
  }

  /** It ends at the first failure, because the others run until the turn ends. */
  async accompany(from: Side, turn: Turn): Promise<void> {
    await Promise.all(this.#parts.map(({ mover }) => mover.accompany(from, turn)));
  }

  async streams(from: Side, turn: Turn): Promise<readonly StreamPlan[]> {
    return (await this.#onEach((mover) => mover.streams(from, turn))).flat();
  }

  copiesAgain(to: Side): boolean {
    return this.#home.mover.copiesAgain(to);
  }

  async addKeys(turn: Turn): Promise<void> {
    await this.#onEach((mover) => mover.addKeys(turn));
  }

  async indexEmpty(turn: Turn): Promise<void> {
    await this.#onEach((mover) => mover.indexEmpty(turn));
  }

  /** One shard after the other: `catchUp` runs all streams, and would wait for another shard's index. */
  async finishCopy(turn: Turn, catchUp: () => Promise<void>): Promise<void> {
    for (const { mover } of this.#parts) {
      await mover.finishCopy(turn, catchUp);
    }
    await loadMaps(this.#imports, turn);
  }

  async stamp(turn: Turn): Promise<string> {
    return (await this.#onEach((mover) => mover.stamp(turn))).join();
  }

  async obstacle(from: Side, turn: Turn): Promise<string | undefined> {
    const found = await this.#onEach((mover) => mover.obstacle(from, turn));
    const at = found.findIndex((each) => each !== undefined);
    if (at >= 0) {
      return `on ${this.#imports[at]?.part?.shard}, ${found[at]}`;
    }
    return checkMaps(this.#imports, from, turn).then(
      () => undefined,
      (error: unknown) => (codeOf(error) === "sides_disagree" ? messageOf(error) : Promise.reject(error)),
    );
  }

  async ready(to: Side, options: SwitchOptions, turn: Turn): Promise<void> {
    const from = otherSide(to);
    const version = await withSession(this.#home.it[from].server, turn.signal, readMapVersion);
    await checkMaps(this.#imports, from, turn);
    await raiseMaps(this.#imports, to, version, turn);
    this.#version = version;
    await this.#onEach((mover) => mover.ready(to, options, turn));
  }

  /** A hold would stop a transaction that has begun on one shard and needs another. So those end first, as in a reshard. */
  #whileDrained(from: Side, options: SwitchOptions, turn: Turn, work: () => Promise<unknown>): Promise<void> {
    return scoped(turn.signal, async (signal) => {
      const sessions = await all(this.#parts.map(({ asShard }) => connect(asShard[from], signal)));
      // A runner that is frozen holds up the application at most so long.
      await all(sessions.map((session) => session.query("set idle_session_timeout = '10s'")));
      await pauseGateways(sessions, options, signal);
      while ((await all(sessions.map((session) => column(session, preparedSql)))).flat().length > 0) {
        await sleep(lookEveryMs, signal);
      }
      await work();
    });
  }

  async fence(from: Side, options: SwitchOptions, turn: Turn): Promise<Fence> {
    const parts = await all(
      this.#parts.map(async (part) => ({ ...part, sessions: await part.mover.sessionsOfPause(turn) })),
    );
    const home = parts[0] as (typeof parts)[number];
    await this.#whileDrained(from, options, turn, async () => {
      await home.mover.hold(home.sessions, from, options, turn);
      await all(parts.map(({ it, sessions }) => it[from].gate.close(sessions[from], turn, options)));
    });
    return {
      decide: async () => {
        if (!isDeepStrictEqual(await readMapVersion(home.sessions[from]), this.#version)) {
          throw materializerErrors.error(
            "sides_disagree",
            "the map or a definition has just changed: try again",
          );
        }
        await all(parts.map(({ mover, sessions }) => mover.handOver(sessions, from, options, turn)));
        await home.mover.record(home.sessions, otherSide(from), turn);
      },
    };
  }

  async sources(turn: Turn): Promise<readonly Server[]> {
    return (await this.#onEach((mover) => mover.sources(turn))).flat();
  }

  async cleanUp(keep: Side, force: boolean, turn: Turn): Promise<readonly string[]> {
    return (await this.#homeLast((mover) => mover.cleanUp(keep, force, turn))).flat();
  }
}

export function shardsMover(spec: ImportSpec, around: Surroundings): Mover {
  const parts = (spec.shards ?? []).map(({ name, nodes }, at): Part => {
    const own = { ...specAt(spec, nodes[0] ?? spec.source), upgradeOf: nodes };
    const it = importOf(
      { ...own, source: { ...own.source, options: asPlainOption } },
      {
        ...around,
        own: (database) => asPlain(around.shard(name, database)),
        part: { shard: name, isHome: at === 0 },
      },
    );
    return { it, asShard: { old: oldServer(own, name), new: around.shard(name, spec.database) } };
  });
  return new ShardsMover(parts);
}
