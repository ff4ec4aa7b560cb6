/** A leader change by the failover loop, the only coordinator: as few nodes as may be, whatever they hold. */
import { poll } from "@quorate/common";
import { canBlock, canFulfil, formatRule, type NodeId, parseLsn, type Rule } from "@quorate/consensus";
import type { LogWatcher } from "@quorate/lab/checkers/rows.ts";
import type { Random } from "@quorate/lab/random.ts";
import { type Cluster, expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import type { Position } from "@quorate/lab/servers/control.ts";

export type Round = {
  readonly round: number;
  readonly fault: string;
  readonly from: string;
  readonly to: string;
  readonly term: number;
  readonly recruited: readonly string[];
  /** How much the longest log among those that came back went beyond the one that was elected. */
  readonly droppedBytes: number;
  readonly acknowledged: number;
  readonly problems: readonly string[];
};

/** What was done, before it is judged. */
export type Played = Omit<Round, "round" | "problems">;

export type State = {
  readonly cluster: Cluster;
  readonly random: Random;
  readonly rules: ReadonlyMap<string, Rule>;
  readonly powerCut: boolean;
  readonly logs: LogWatcher;
  readonly alarms: string[];
  /** What is done in this round. */
  fault: string;
  leader: Server;
  term: number;
};

export const followersOf = (state: State): Server[] =>
  state.cluster.servers.filter((each) => each !== state.leader);

export const ruleOf = (state: State, id: string): Rule => {
  const rule = state.rules.get(id);
  if (rule === undefined) {
    throw new Error(`${id} may not lead`);
  }
  return rule;
};

function setOf(servers: readonly Server[]): { has(id: NodeId): boolean } {
  const ids = new Set(servers.map(({ id }) => id));
  return { has: (id) => ids.has(id) };
}

const canRevoke = (state: State, recruited: readonly Server[]): boolean =>
  canBlock(ruleOf(state, state.leader.id), setOf(recruited));

const eligible = (state: State, recruited: readonly Server[]): Server[] =>
  recruited.filter(({ id }) => canFulfil(ruleOf(state, id), setOf(recruited)));

const suffices = (state: State, recruited: readonly Server[]): boolean =>
  canRevoke(state, recruited) && eligible(state, recruited).length > 0;

/** Raft's comparison of logs. */
function isBefore(a: Position, b: Position): boolean {
  return a.term < b.term || (a.term === b.term && (parseLsn(a.lsn) ?? 0n) < (parseLsn(b.lsn) ?? 0n));
}

/** Starts some of those that are down; enough to go on. Returns who still is down. */
export async function startSome(state: State, down: readonly Server[], cutOff: boolean): Promise<Server[]> {
  const still = new Set(down);
  const up = () =>
    state.cluster.servers.filter((each) => !still.has(each) && !(cutOff && each === state.leader));
  for (const server of state.random.shuffle(down)) {
    if (suffices(state, up()) && state.random.chance(1 / 2)) {
      continue;
    }
    await server.start();
    still.delete(server);
  }
  return [...still];
}

/** As few as may be, or more. */
export function chooseRecruits(state: State, up: readonly Server[]): Server[] {
  const recruited: Server[] = [];
  for (const server of state.random.shuffle(up)) {
    if (!suffices(state, recruited) || state.random.chance(1 / 2)) {
      recruited.push(server);
    }
  }
  if (!suffices(state, recruited)) {
    throw new Error(`${recruited.map(({ id }) => id)} can't change the leader`);
  }
  return recruited;
}

/** From the first fence to the first write; what a busy machine needs is a fraction of it. */
const writableMs = 15_000;

/** Fences the recruited, elects one that has, or fetches, all that any of them has; the one that is wanted, if given. */
export async function changeLeader(
  state: State,
  recruited: readonly Server[],
  wanted?: Server,
): Promise<Position> {
  const { term, random, cluster } = state;
  const fromMs = performance.now();
  const steps: string[] = [];
  const reached = (step: string): void => {
    steps.push(`${step} at ${new Date().toISOString().slice(11, 23)}`);
  };
  reached("began");
  const positions = await Promise.all(
    recruited.map(async (server) => {
      const { position } = expectOk(await server.ask({ cmd: "fence", term }));
      if (position === undefined) {
        throw new Error(`${server.id} has no position`);
      }
      return { server, position };
    }),
  );
  reached("fenced");
  const best = positions.reduce((a, b) => (isBefore(a.position, b.position) ? b : a));
  const candidate = wanted ?? random.pick(eligible(state, recruited));
  const mine = positions.find(({ server }) => server === candidate);
  if (mine !== undefined && isBefore(mine.position, best.position)) {
    const conninfo = best.server.conninfoFor(candidate.id);
    const { id } = best.server;
    expectOk(await candidate.ask({ cmd: "fetch", term, from: id, conninfo, target: best.position }));
    reached("fetched");
  }
  const others = recruited.filter((each) => each !== candidate).map(({ id }) => id);
  await cluster.lead(candidate.id, term, formatRule(ruleOf(state, candidate.id)), others);
  reached("promoted");
  await poll(() => candidate.value("select pg_current_xact_id()::text").catch(() => undefined), {
    what: `${candidate.id} to let clients write`,
    timeoutMs: 20_000,
  });
  const tookMs = Math.round(performance.now() - fromMs);
  if (tookMs > writableMs) {
    state.alarms.push(`nobody could write for ${tookMs} ms, until ${candidate.id} led: ${steps.join(", ")}`);
  }
  state.leader = candidate;
  return best.position;
}

/** The rest follows, whatever it was. Returns how much of a log that goes beyond `base` was dropped. */
export async function bringBack(state: State, base: Position, absent: readonly Server[]): Promise<number> {
  let dropped = 0;
  for (const server of absent) {
    if (server.isRunning() && !(await server.status()).inRecovery) {
      await server.stop("immediate");
    }
    if (!server.isRunning()) {
      await server.start();
    }
    const { position } = expectOk(await server.ask({ cmd: "fence", term: state.term }));
    await state.cluster.follow(server.id, state.leader.id, state.term);
    const beyond = Number((parseLsn(position?.lsn ?? "") ?? 0n) - (parseLsn(base.lsn) ?? 0n));
    dropped = Math.max(dropped, beyond);
  }
  return dropped;
}
