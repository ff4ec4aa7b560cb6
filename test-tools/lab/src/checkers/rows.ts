/** After a round of the failover loop: what is wrong, nothing if all is well. */
import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { messageOf, poll } from "@quorate/common";
import type { Known } from "../load/known.ts";
import { bulkRows, copiedRows, stepsPerCall } from "../load/rows.ts";
import type { Cluster, Server } from "../servers/cluster.ts";
import { amcheck, contentsOf } from "./contents.ts";

export const target = (server: Server) => ({
  host: server.socketDirectory,
  port: 5432,
  user: "postgres",
  database: "postgres",
});

/**
 * Everything committed on the leader is applied on the other servers. A commit of our own marks the end: the commit
 * LSN counts bytes, and on an idle leader it may stay inside a record that no transaction waits for.
 */
export async function untilAllApplied(leader: Server, servers: readonly Server[]): Promise<void> {
  const end = await leader.value("select pg_logical_emit_message(true, 'end', '')::text");
  for (const server of servers) {
    if (server !== leader) {
      await poll(
        async () => {
          if (!server.isRunning()) {
            throw new Error(`${server.id} has stopped, see ${server.logFile}`);
          }
          const applied = server.value(`select (pg_last_wal_replay_lsn() >= '${end}')::text`);
          return (await applied.catch(() => undefined)) === "true";
        },
        { what: `${server.id} to apply ${end}`, timeoutMs: 120_000, intervalMs: 50 },
      );
    }
  }
}

/** Others need room for theirs. */
const maxKept = 3;

/**
 * Those that were prepared must be there, and are committed now or after the next round; of those with an unknown outcome
 * either is right.
 */
async function finishPrepared(leader: Server, known: Known): Promise<string[]> {
  const wrong: string[] = [];
  const rows = await leader.sql("select gid from pg_prepared_xacts where gid like 'p%'");
  const waiting = new Set(rows.map(([gid]) => Number(gid?.slice(1))));
  const committed = new Set((await leader.sql("select id from ack")).map(([id]) => Number(id)));
  for (const [id, state] of known.prepared) {
    if ((state === "prepared" || state === "kept") && !waiting.has(id)) {
      wrong.push(`prepared transaction p${id} is gone`);
    }
    if (state === "finishing" && !waiting.has(id) && !committed.has(id)) {
      wrong.push(`prepared transaction p${id} is neither waiting nor committed`);
    }
    if (state !== "finishing" && committed.has(id)) {
      wrong.push(`p${id} is committed, nobody asked for it`);
    }
  }
  const kept = [...waiting].filter((id) => known.prepared.get(id) !== "kept").slice(0, maxKept);
  known.prepared.clear();
  for (const id of kept) {
    known.prepared.set(id, "kept");
  }
  for (const id of waiting) {
    if (kept.includes(id)) {
      continue;
    }
    await leader.sql(`commit prepared 'p${id}'`);
    known.acknowledged.add(id);
  }
  return wrong;
}

/** Rows that somebody relies on and that aren't there. */
async function missing(leader: Server, known: Known): Promise<string[]> {
  const present = new Set((await leader.sql("select id from ack")).map(([id]) => Number(id)));
  const wrong: string[] = [];
  const lost = [...known.acknowledged].filter((id) => !present.has(id));
  if (lost.length > 0) {
    wrong.push(`${lost.length} acknowledged rows are lost: ${lost.slice(0, 10)}`);
  }
  const unseen = [...known.seen].filter(([id]) => !present.has(id));
  if (unseen.length > 0) {
    wrong.push(`${unseen.length} rows that were seen are lost: ${JSON.stringify(unseen.slice(0, 10))}`);
  }
  const torn = await leader.sql(`select batch from bulk group by batch having count(*) <> ${bulkRows}`);
  if (torn.length > 0) {
    wrong.push(`batches that are not whole: ${torn}`);
  }
  const twice = known.twice.splice(0);
  if (twice.length > 0) {
    wrong.push(`${twice.length} values of sequences were given out twice: ${twice.slice(0, 5)}`);
  }
  return [...wrong, ...(await wrongSteps(leader, known))];
}

/** A procedure that commits on its way leaves a beginning of its rows, each once; one that came to its end, all. */
async function wrongSteps(leader: Server, known: Known): Promise<string[]> {
  const rows = await leader.sql(
    "select batch, count(*), max(n), count(distinct n) from steps group by batch",
  );
  const calls = new Map(rows.map(([batch, ...counts]) => [Number(batch), counts.map(Number)]));
  const odd = [...calls].filter(([, [all, highest, different]]) => all !== highest || all !== different);
  const short = [...known.steps].filter((batch) => calls.get(batch)?.[0] !== stepsPerCall);
  return [
    ...odd.map(([batch, counts]) => `call ${batch} left ${counts[0]} rows up to ${counts[1]}`),
    ...short.map((batch) => `call ${batch} had come to its end and has ${calls.get(batch)?.[0] ?? 0} rows`),
  ];
}

/** Unlogged tables are emptied by a change of the leader, and can be used after it. */
async function unusable(leader: Server): Promise<string[]> {
  const wrong: string[] = [];
  for (const [name] of await leader.sql("select relname from pg_class where relname ~ '^unlogged_[0-9]+$'")) {
    const use = `select count(*) from ${name}; insert into ${name} values (-1, 'used'); drop table ${name}`;
    await leader.sql(use).catch((error: unknown) => {
      wrong.push(`${name} on ${leader.id}: ${messageOf(error)}`);
    });
  }
  return wrong;
}

async function wrongCopy(server: Server, { database }: Known): Promise<string[]> {
  try {
    const client = await server.connect("", database);
    try {
      const { rows } = await client.query<{ count: string }>("select count(*) from original");
      return Number(rows[0]?.count) === copiedRows
        ? []
        : [`${server.id}: database ${database} has ${rows[0]?.count} rows`];
    } finally {
      await client.end();
    }
  } catch (error) {
    return [`${server.id}: database ${database}: ${messageOf(error)}`];
  }
}

const alarming =
  /PANIC|TRAP:|invalid page|checksum verification failed|could not read block|WAL contains references|segmentation|terminated by signal 11|terminated by signal 6/i;

export type LogWatcher = {
  /** Alarming lines since the last call. */
  readonly check: () => Promise<string[]>;
  /** What these have written since the last call says nothing: a server without power may well complain. */
  readonly forgive: (servers: readonly Server[]) => Promise<void>;
};

export function watchLogs(servers: readonly Server[]): LogWatcher {
  const read = new Map<Server, number>();
  return {
    async check() {
      const wrong: string[] = [];
      for (const server of servers) {
        const text = await server.log();
        const lines = text.slice(read.get(server) ?? 0).split("\n");
        read.set(server, text.length);
        for (const line of lines) {
          if (alarming.test(line)) {
            wrong.push(`${server.id}'s log: ${line}`);
          }
        }
      }
      return wrong;
    },
    async forgive(forgiven) {
      for (const server of forgiven) {
        read.set(server, (await server.log()).length);
      }
    },
  };
}

/** Segments in the archive must belong to the leader's history, each before its timeline's end. */
export async function checkArchive(leader: Server, archive: string): Promise<string[]> {
  const names = await readdir(archive);
  const { term } = await leader.status();
  const history = await readFile(
    path.join(leader.data, "pg_wal", `${term.toString(16).toUpperCase().padStart(8, "0")}.history`),
    "utf8",
  );
  const ends = new Map<number, bigint>([[term, 2n ** 64n]]);
  for (const line of history.split("\n")) {
    const match = /^(\d+)\t([0-9A-F]+)\/([0-9A-F]+)\t/.exec(line);
    if (match !== null) {
      ends.set(Number(match[1]), (BigInt(`0x${match[2]}`) << 32n) | BigInt(`0x${match[3]}`));
    }
  }
  const wrong: string[] = [];
  for (const name of names) {
    const match = /^([0-9A-F]{8})([0-9A-F]{8})([0-9A-F]{8})$/.exec(name);
    if (match === null) {
      continue;
    }
    const end = ends.get(Number.parseInt(match[1] ?? "", 16));
    const segmentEnd = (BigInt(`0x${match[2]}`) << 32n) + (BigInt(`0x${match[3]}`) + 1n) * 2n ** 24n;
    if (end === undefined) {
      wrong.push(`the archive has ${name}, of a timeline that lost`);
    } else if (segmentEnd > end) {
      wrong.push(`the archive has ${name}, which goes beyond its timeline's end`);
    }
  }
  return wrong;
}

const cancelled = /conflict with recovery/;
const maxChecks = 10;

/** Replay cancels a check that stands in its way for too long: then it is made again. */
async function checked<T>(check: () => Promise<T>, problems: (found: T) => readonly string[]): Promise<T> {
  for (let left = maxChecks; ; left--) {
    try {
      const found = await check();
      if (left === 1 || !problems(found).some((each) => cancelled.test(each))) {
        return found;
      }
    } catch (error) {
      if (left === 1 || !cancelled.test(messageOf(error))) {
        throw error;
      }
    }
  }
}

/** All nodes are up and follow `leader`. */
export async function verify(cluster: Cluster, leader: Server, known: Known): Promise<string[]> {
  const wrong = [
    ...(await finishPrepared(leader, known)),
    ...(await missing(leader, known)),
    ...(await unusable(leader)),
  ];
  await untilAllApplied(leader, cluster.servers);
  const expected = await contentsOf(target(leader));
  await Promise.all(
    cluster.servers.map(async (each) => {
      const contents =
        each === leader
          ? expected
          : await checked(
              () => contentsOf(target(each)),
              () => [],
            );
      for (const name of new Set([...Object.keys(expected), ...Object.keys(contents)])) {
        if (contents[name] !== expected[name]) {
          wrong.push(`${each.id}: table ${name}: ${contents[name]}; ${leader.id}: ${expected[name]}`);
        }
      }
      wrong.push(...(await wrongCopy(each, known)));
      const damage = await checked(
        () => amcheck(target(each)),
        (found) => found,
      );
      for (const problem of damage) {
        wrong.push(`${each.id}: ${problem}`);
      }
    }),
  );
  return wrong;
}
