/** The console's commands, in one worker, and the tables of SHOW. */

import { runningRelease } from "@quorate/common";
import { wireError } from "@quorate/wire/errors.ts";
import { changeBans } from "../backend/bans.ts";
import type { Pool } from "../backend/pool.ts";
import { fingerprintName, readFingerprint } from "../backend/query.ts";
import type { Clients } from "../cluster/clients.ts";
import { stateOf } from "../cluster/session-sweep.ts";
import { pinReasons } from "../facts/statement-facts.ts";
import type { Session } from "../session/session.ts";
import type { Answered, Table } from "../stats/table.ts";
import { done, show } from "../stats/table.ts";
import { showEach } from "./clusters.ts";
import type { AdminHost } from "./host.ts";
import { latencyRows } from "./merge.ts";
import { killQuery, runningOf, showBans, showQueries } from "./query-commands.ts";
import { showSessions, signalSessions } from "./sessions.ts";
import { takeUsage } from "./usage-report.ts";
import { seenBy } from "./viewers.ts";

const shows: Record<string, (worker: AdminHost) => Table> = {
  POOLS: showPools,
  CLIENTS: showClients,
  SERVERS: showServers,
  SESSIONS: showSessions,
  STATS: showStats,
  DATABASES: showDatabases,
  CONFIG: showConfig,
  LEADER: showLeader,
  LEASES: showLeases,
  QUERIES: showQueries,
  BANS: showBans,
  VERSION: () => show(["version"], [[`Quorate gateway ${runningRelease}`]]),
  HELP: () =>
    show(
      ["command"],
      help.map((each) => [each]),
    ),
};

const help = [
  "SHOW POOLS | DATABASES | CLIENTS | SERVERS | STATS | LEADER | LEASES | CONFIG | VERSION",
  "SHOW QUERIES | BANS",
  "SHOW SESSIONS | CANCEL SESSION id | KILL SESSION id",
  "PAUSE [database] | RESUME [database] | RECONNECT [database]",
  "RELOAD",
  "KILL CLIENT id | KILL SERVER id | KILL QUERY fingerprint",
  "BAN QUERY fingerprint [FOR 10min] | UNBAN QUERY fingerprint",
  "SHUTDOWN",
];

export function runCommand(worker: AdminHost, words: readonly string[]): Table {
  const [first = "", second = "", third = ""] = words.map((word) => word.toUpperCase());
  if (second === "SESSION" && (first === "CANCEL" || first === "KILL")) {
    return signalSessions(worker, first, words.slice(2));
  }
  switch (first) {
    case "SHOW": {
      const handler = shows[second];
      if (handler === undefined) {
        throw new Error(`there is no SHOW ${words[1] ?? ""}`);
      }
      // The console names the role if it is only a viewer.
      return third === "FOR" ? seenBy(worker, words[3] ?? "", handler(worker)) : handler(worker);
    }
    case "PAUSE":
    case "RESUME":
      for (const pools of worker.allPools) {
        pools.pause(first === "PAUSE", words[1]);
      }
      return done(first);
    case "PAUSED": {
      const { pools } = worker;
      const paused = pools.pauses.has(words[1]) ? "t" : "f";
      const left = worker.allPools.reduce((sum, each) => sum + each.leftOfPaused(words[1]), 0);
      return { ...show(["paused", "servers"], [[paused, left]]), tag: first };
    }
    case "TAKE":
      return takeUsage(worker, words);
    case "RECONNECT":
      for (const pool of everyPool(worker)) {
        if (second === "" || pool.account.database === words[1]) {
          pool.reconnect();
        }
      }
      return done(first);
    case "KILL":
      return second === "QUERY"
        ? killQuery(worker, readFingerprint(third))
        : kill(worker, second, Number(third));
    case "BAN":
    case "UNBAN":
      changeBans(worker.pools.queries.bans, words);
      return done(first);
    default:
      throw new Error(`unknown command "${words.join(" ")}"`);
  }
}

/** The same, with what is wrong as its answer. */
export function answerCommand(worker: AdminHost, words: readonly string[]): Answered {
  try {
    return runCommand(worker, words);
  } catch (error) {
    return { error: (error as Error).message };
  }
}

const everyPool = ({ allPools }: AdminHost): Pool[] => allPools.flatMap((pools) => [...pools.values()]);

function kill(worker: AdminHost, what: string, id: number): Table {
  if (what === "CLIENT") {
    const client = [...worker.clients.values()].find((each) => worker.clients.processId(each.id) === id);
    if (client === undefined) {
      throw new Error(`there is no client ${id}`);
    }
    const { branch, link } = client;
    link.whole?.cancel(() => {});
    if (branch.server !== undefined) {
      worker.clients.cancelRequest(branch, branch.server);
    }
    client.fatal(wireError("FATAL", "57P01", "terminating connection due to administrator command"));
    return done("KILL");
  }
  if (what === "SERVER") {
    for (const pool of everyPool(worker)) {
      for (const server of pool.servers) {
        if (server.id !== id) {
          continue;
        }
        worker.clients.cancelAndClose(server, "killed by an administrator");
        return done("KILL");
      }
    }
    throw new Error(`there is no server connection ${id}`);
  }
  throw new Error("KILL CLIENT id, KILL SERVER id, or KILL QUERY fingerprint");
}

function showPools(worker: AdminHost): Table {
  const now = worker.nowMs();
  return showEach(
    worker,
    [
      "database",
      "user",
      "clients",
      "active",
      "waiting",
      "servers",
      "idle",
      "pinned",
      "maxwait_ms",
      "size",
      "paused",
      "role",
      "node",
      "term",
      "lease",
      "lease_used",
    ],
    ({ shared, pools, clients }) =>
      [...pools.values()].map((pool) => {
        const { limits } = shared.options;
        const node = pool.endpoint?.node;
        const lease = node === undefined ? Number.POSITIVE_INFINITY : limits.limit(node);
        let pinned = 0;
        let active = 0;
        for (const server of pool.servers) {
          if (server.holder !== undefined) {
            active++;
          }
        }
        for (const client of clients.values()) {
          if (client.branch.pool === pool && !client.branch.pinning.none) {
            pinned++;
          }
        }
        return [
          pool.account.database,
          pool.account.user,
          pool.account.clients,
          active,
          pool.waitingCount + pools.turns.waitingFor(pool),
          pool.servers.size,
          pool.idle.length,
          pinned,
          Math.round(pool.longestWaitMs(now)),
          pool.limits.size,
          pool.gate.paused ? "t" : "f",
          pool.node === undefined ? "leader" : "follower",
          pool.endpoint?.node ?? pool.node ?? null,
          pool.endpoint?.term ?? null,
          Number.isFinite(lease) ? lease : null,
          node === undefined ? null : limits.open(node),
        ];
      }),
  );
}

/** All pools of a database in one row. */
function showDatabases(worker: AdminHost): Table {
  const rows = new Map<string, [string, number, number, number, number, string]>();
  for (const pool of everyPool(worker)) {
    const row = rows.get(pool.account.database) ?? [pool.account.database, 0, 0, 0, 0, "f"];
    row[1] += pool.host === worker.pools ? pool.account.clients : 0; // each is at home, too
    row[2] += pool.waitingCount;
    row[3] += pool.servers.size;
    row[4] += pool.idle.length;
    if (pool.gate.paused) {
      row[5] = "t";
    }
    rows.set(pool.account.database, row);
  }
  return show(["database", "clients", "waiting", "servers", "idle", "paused"], [...rows.values()]);
}

/** A client of a sharded database has a row for home, and one for each other shard on which it isn't idle. */
function showClients(worker: AdminHost): Table {
  const shown = (clients: Clients): Session[] =>
    [...clients.values()].filter((each) => clients === worker.clients || stateOf(each) !== "idle");
  return showEach(
    worker,
    [
      "id",
      "database",
      "user",
      "application_name",
      "address",
      "state",
      "server",
      "pinned",
      "reads",
      "requests",
      "transactions",
      "prepared",
      "query",
      "query_ms",
    ],
    ({ clients }) =>
      shown(clients).map((client) => {
        const { id, branch, settings, activity, statements } = client;
        const running = runningOf(client, worker.nowMs());
        return [
          clients === worker.clients ? clients.processId(id) : client.processId,
          branch.pool.account.database,
          branch.pool.account.user,
          settings.now.values.get("application_name") ?? null,
          client.link.peer,
          stateOf(client),
          branch.server?.id ?? null,
          pinReasons(branch.pinning.pins).join(", "),
          client.readOnly ? "read port" : settings.level.kind,
          activity.requests,
          activity.transactions,
          statements.named?.size ?? 0,
          running === undefined ? null : fingerprintName(running.fingerprint),
          running?.ms ?? null,
        ];
      }),
  );
}

function showServers(worker: AdminHost): Table {
  return showEach(
    worker,
    ["id", "database", "user", "state", "process_id", "prepared", "node"],
    ({ pools }) =>
      [...pools.values()].flatMap(({ account, servers }) =>
        [...servers].map((server) => [
          server.id,
          account.database,
          account.user,
          server.phase === "login" ? "login" : server.holder === undefined ? "idle" : "active",
          server.processId === 0 ? null : server.processId,
          server.statements.size,
          server.endpoint.node,
        ]),
      ),
  );
}

function showStats(worker: AdminHost): Table {
  const { tally } = worker.shared;
  const { facts, statements } = worker.pools;
  const { quick, hits, parses } = facts.counts;
  const { latency } = tally;
  return show(
    ["name", "value"],
    [
      ["connections", tally.connections],
      ["clients", worker.clients.size],
      ["logins_failed", tally.loginsFailed],
      ["requests", latency.count],
      ...latencyRows(latency),
      ["server_round_trips", tally.roundTrips],
      ["reads_for_followers", tally.followerReads],
      ["shared_statements", statements.size],
      ["texts_told_by_the_lexer", quick],
      ["texts_from_the_cache", hits],
      ["texts_parsed", parses],
    ],
  );
}

function showConfig(worker: AdminHost): Table {
  const rows: [string, string][] = [];
  const visit = (prefix: string, value: unknown): void => {
    if (typeof value === "object" && value !== null && !Array.isArray(value)) {
      for (const [name, inner] of Object.entries(value)) {
        visit(prefix === "" ? name : `${prefix}.${name}`, inner);
      }
    } else {
      rows.push([prefix, JSON.stringify(value)]);
    }
  };
  visit("", worker.config);
  return show(["key", "value"], rows);
}

/** Of all workers together. */
function showLeases(worker: AdminHost): Table {
  return showEach(worker, ["node", "share", "leased", "used", "wanted"], ({ shared }) =>
    shared.options.limits.all.map(({ node, limit, leased, open, wants }) => [
      node,
      Number.isFinite(limit) ? limit : null,
      leased ? "t" : "f",
      open,
      wants,
    ]),
  );
}

function showLeader(worker: AdminHost): Table {
  return showEach(worker, ["role", "node", "term", "host", "port"], ({ shared }) => {
    const { leader, followers } = shared.options.leaders.view;
    return [...(leader === undefined ? [] : [leader]), ...followers].map((each) => [
      each === leader ? "leader" : "follower",
      each.node,
      each.term,
      each.host,
      each.port,
    ]);
  });
}
