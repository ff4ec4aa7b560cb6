/**
 * Round after round: load, a fault, another leader, everybody back, everything compared.
 *
 * The harness is the only coordinator and knows who leads, so it recruits as little as it may: a set of nodes that
 * blocks the rule of the last leader and can meet the rule of the next one. The rest goes on with the old term for a
 * while, clients and readers included.
 */

import { rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, messageOf, poll, runAsPostgres, sleep } from "@quorate/common";
import type { Variant } from "@quorate/config/programs/postgres/plan.ts";
import { compilePolicy, findPolicy, formatRule, nodeId, type Rule } from "@quorate/consensus";
import { checkArchive, verify, watchLogs } from "@quorate/lab/checkers/rows.ts";
import { type Known, knowsNothing, maxSpaces } from "@quorate/lab/load/known.ts";
import { createLoadTables, type Load, startLoad, startReaders } from "@quorate/lab/load/rows.ts";
import { makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import type { SlowFlush } from "@quorate/lab/servers/slow-flush.ts";
import { Choices } from "./choices.ts";
import { chooseTraps, playDroppedTail } from "./directed-round.ts";
import {
  bringBack,
  changeLeader,
  chooseRecruits,
  type Played,
  type Round,
  ruleOf,
  type State,
  startSome,
} from "./leader-change.ts";
import { faults, powerFaults } from "./loop-faults.ts";
import type { Trap } from "./traps.ts";

export const loopRules = ["majority", "cross-zone"] as const;
export type LoopRule = (typeof loopRules)[number];

export type LoopOptions = {
  readonly rounds: number;
  readonly seed: number;
  readonly nodes: 3 | 5;
  readonly rule: LoopRule;
  readonly variant?: Variant;
  readonly powerCut?: boolean;
  readonly flush?: SlowFlush | undefined;
  /** Acknowledged rows between two faults, at least. */
  readonly rowsPerRound?: number;
  /** More lines for postgresql.conf. */
  readonly settings?: readonly string[];
  /** Only directed rounds, with this trap alone. */
  readonly trap?: Trap;
  /** Leave the servers' directory when something is wrong. */
  readonly keep?: boolean;
  readonly onRound?: (round: Round) => void;
};

export type LoopResult = {
  readonly rounds: readonly Round[];
  readonly known: Known;
  readonly directory: string;
};

export const loopSettings = (archive: string): string[] => [
  "shared_buffers = 4MB",
  "max_wal_size = 64MB",
  "min_wal_size = 32MB",
  "wal_keep_size = 512MB",
  "checkpoint_timeout = 30s",
  "autovacuum_naptime = 2s",
  "bgwriter_delay = 20ms",
  "bgwriter_lru_maxpages = 1000",
  // Without a bound replay may wait for a check that waits for a lock that replay holds, for ever.
  "max_standby_streaming_delay = 10s",
  "archive_mode = on",
  // never replaced by something else
  `archive_command = 'if test -f ${archive}/%f; then cmp %p ${archive}/%f; else cp %p ${archive}/%f.part && mv ${archive}/%f.part ${archive}/%f; fi'`,
  "summarize_wal = on",
  "wal_sender_timeout = 5s",
  "wal_receiver_timeout = 5s",
];

/** Zones of two nodes each, with three nodes of one. */
function rulesOf(options: LoopOptions, ids: readonly string[]): ReadonlyMap<string, Rule> {
  const policy = findPolicy(options.rule);
  if (policy === undefined) {
    throw new Error(`no policy ${options.rule}`);
  }
  const perZone = ids.length > 3 ? 2 : 1;
  const nodes = ids.map((id, i) => ({
    id: nodeId(id),
    zone: `z${Math.floor(i / perZone)}`,
    region: "r",
  }));
  const compiled = compilePolicy({ policy, nodes, version: 1 });
  if (!compiled.ok) {
    throw new Error(compiled.refusals.map(({ message }) => message).join("; "));
  }
  return compiled.ruleset.leaders;
}

async function untilRows(known: Known, goal: number): Promise<void> {
  await poll(() => known.acknowledged.size >= goal, { what: `${goal} acknowledged rows`, timeoutMs: 90_000 });
}

async function forgetOldRows(leader: Server, known: Known): Promise<void> {
  const tables = await leader.sql("select relname from pg_class where relname ~ '^ddl_[0-9]+$' order by oid");
  for (const [name] of tables.slice(0, -5)) {
    await leader.sql(`drop table ${name}`);
  }
  if (known.acknowledged.size < 20_000) {
    return;
  }
  const before = known.nextId - 5_000;
  await leader.sql(`delete from ack where id < ${before}`);
  for (const id of known.acknowledged) {
    if (id < before) {
      known.acknowledged.delete(id);
    }
  }
  for (const id of known.seen.keys()) {
    if (id < before) {
      known.seen.delete(id);
    }
  }
}

/** The newest files are enough for the next check. */
const pruneArchive = (archive: string) =>
  runAsPostgres("sh", ["-c", 'cd "$1" && ls -t | tail -n +20 | xargs -r rm -f', "sh", archive]);

/** Each server has its own (known.ts). */
async function makeSpaces(servers: readonly Server[]): Promise<void> {
  const make = `mkdir "$1/spaces" && cd "$1/spaces" && seq ${maxSpaces} | xargs mkdir && sync -f .`;
  for (const { data } of servers) {
    await runAsPostgres("sh", ["-c", make, "sh", data]);
  }
}

async function playFault(state: State, known: Known, rows: number): Promise<Played> {
  const { cluster, random } = state;
  const load = await startLoad(state.leader, known);
  await untilRows(known, known.acknowledged.size + rows + random.below(rows));
  const from = state.leader;
  const fault = random.pick(state.powerCut && random.chance(1 / 2) ? powerFaults : faults);
  state.fault = fault.name;
  const down = await fault.run(state);
  state.term += 1 + random.below(20);
  const cutOff = down.length === 0;
  const still = await startSome(state, down, cutOff);
  const up = cluster.servers.filter((each) => !still.includes(each) && !(cutOff && each === from));
  const recruited = chooseRecruits(state, up);
  const base = await changeLeader(state, recruited);
  const next = await startLoad(state.leader, known);
  if (cutOff) {
    await sleep(random.below(300));
  }
  const absent = cluster.servers.filter((each) => !recruited.includes(each));
  const droppedBytes = await bringBack(state, base, absent);
  await load.stop();
  await untilRows(known, known.acknowledged.size + Math.ceil(rows / 4));
  await next.stop();
  return {
    fault: state.fault,
    from: from.id,
    to: state.leader.id,
    term: state.term,
    recruited: recruited.map(({ id }) => id),
    droppedBytes,
    acknowledged: known.acknowledged.size,
  };
}

/** Every third round is a directed one. */
function playRound(state: State, known: Known, options: LoopOptions, round: number): Promise<Played> {
  const { random } = state;
  if (options.trap !== undefined) {
    return playDroppedTail(state, known, [options.trap]);
  }
  if ((options.seed + round) % 3 === 0) {
    return playDroppedTail(state, known, chooseTraps(random));
  }
  return playFault(state, known, options.rowsPerRound ?? 100);
}

const longestRoundMs = 300_000;

/** A round that stands still is a problem, not a test that never ends. */
async function inTime<T>(work: Promise<T>): Promise<T> {
  const done = new AbortController();
  const late = sleep(longestRoundMs, done.signal).then(() => {
    throw new Error(`the round did not end within ${longestRoundMs / 1000} s`);
  });
  try {
    return await Promise.race([work, late]);
  } finally {
    done.abort();
  }
}

/** Whatever can't be done is a problem of the round, too. */
async function judgedRound(
  state: State,
  known: Known,
  options: LoopOptions,
  archive: string,
  round: number,
): Promise<Played & { readonly problems: string[] }> {
  const { cluster, alarms, logs } = state;
  let played: Played = {
    ...{ fault: "", from: state.leader.id, to: "nobody", term: 0 },
    ...{ recruited: [], droppedBytes: 0, acknowledged: known.acknowledged.size },
  };
  const problems: string[] = [];
  try {
    played = await inTime(playRound(state, known, options, round));
    problems.push(...(await inTime(verify(cluster, state.leader, known))));
    problems.push(...(await checkArchive(state.leader, archive)));
  } catch (error) {
    problems.push(messageOf(error));
  }
  problems.push(...alarms.splice(0), ...known.problems.splice(0), ...(await logs.check()));
  return { ...played, fault: state.fault, term: state.term, problems };
}

export async function runLoop(options: LoopOptions): Promise<LoopResult> {
  const random = new Choices(options.seed);
  const archives = await makePostgresTempDirectory("qrt-archive-");
  const archive = path.join(archives, "wal");
  await runAsPostgres("mkdir", [archive]);
  const cluster = await makeCluster({
    nodes: options.nodes,
    settings: [...loopSettings(archive), ...(options.settings ?? [])],
    variant: options.variant ?? "release",
    flush: options.flush,
    disks: options.powerCut ?? false,
  });
  const known = knowsNothing();
  const rounds: Round[] = [];
  let readers: Load | undefined;
  let clean = true;
  try {
    await makeSpaces(cluster.servers);
    await Promise.all(cluster.servers.map((server) => server.start()));
    const rules = rulesOf(
      options,
      cluster.servers.map(({ id }) => id),
    );
    const [first, ...others] = cluster.servers;
    if (first === undefined) {
      throw new Error("no node");
    }
    const powerCut = options.powerCut ?? false;
    const logs = watchLogs(cluster.servers);
    const state: State = {
      ...{ cluster, random, rules, powerCut, logs, alarms: [] },
      ...{ fault: "", leader: first, term: 2 },
    };
    const rule = formatRule(ruleOf(state, first.id));
    await cluster.lead(
      first.id,
      2,
      rule,
      others.map(({ id }) => id),
    );
    await createLoadTables(first);
    readers = startReaders(cluster.servers, known);
    for (let round = 1; round <= options.rounds; round++) {
      const { problems, ...played } = await judgedRound(state, known, options, archive, round);
      clean = problems.length === 0;
      rounds.push({ round, ...played, problems });
      options.onRound?.({ round, ...played, problems });
      if (!clean) {
        break;
      }
      await forgetOldRows(state.leader, known);
      await pruneArchive(archive);
    }
  } catch (error) {
    clean = false;
    throw error;
  } finally {
    await readers?.stop();
    if (clean || options.keep !== true) {
      await cluster.dispose();
      await rm(archives, { recursive: true, force: true });
    } else {
      console.error(`the servers' directories are left in ${cluster.dir} and ${archives}`);
      for (const server of cluster.servers) {
        if (server.isRunning()) {
          await server.kill9();
        }
      }
    }
  }
  return { rounds, known, directory: cluster.dir };
}
