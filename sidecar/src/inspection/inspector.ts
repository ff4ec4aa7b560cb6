/** Answers an operator's questions about the inside of this node's PostgreSQL, and cancels or ends sessions. */
import { type Logger, messageOf, sleep } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type DatabaseReport, relationsMs } from "@quorate/proto/inspection.ts";
import type { OperationHandlers, ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import type { Sql } from "../checks/probe.ts";
import { openSession, superuserConfig } from "../checks/sessions.ts";
import { refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { readActivity, sinceSql, startedSql, stateSinceSql } from "./activity.ts";
import { isSampleDue, readSamples, type Sample, writeSamples } from "./earlier-sizes.ts";
import { databasesSql, readRelations } from "./relations.ts";

/** The call is in the select list, so that it runs only for rows that have passed all conditions. */
const endAllSql = `select id, pg_terminate_backend(pid) as done
  from json_to_recordset($1) as wanted (id text, pid int, started text) join pg_stat_activity using (pid)
  where ${startedSql} = started and greatest(0, 1000 * extract(epoch from now() - state_change)) >= $3
    and case when state = 'idle' then state when state like 'idle in%' then 'idle in transaction' else 'active' end = any ($2)`;

export type InspectorOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly node: Pick<SidecarNode, "status" | "watchers">;
  /** Runs work whose sessions must not count as use of the cluster. */
  readonly unnoticed: <T>(work: () => Promise<T>) => Promise<T>;
  readonly logger: Logger;
};

const connectMs = 3_000;
const closeMs = 200;
const quickMs = 2_000;
/** No database is begun after `relationsMs`, and the caller waits twice as long. The rest is for sending the reply. */
const allRelationsMs = 2 * relationsMs - 5_000;
/** Of all databases together. That keeps a reply below gRPC's limit, and the file of sizes below 5 MB. */
const maxRelations = 40_000;
const lookForSampleMs = 600_000;

export class Inspector implements Part {
  readonly #options: InspectorOptions;
  readonly #ticker = new Ticker(lookForSampleMs, () => this.#sampleIfDue());
  /** Callers share the work that is under way, because only a few connections are reserved for superusers. */
  readonly #underWay = new Map<string, Promise<unknown>>();
  #sampledAtMs = 0;

  constructor(options: InspectorOptions) {
    this.#options = options;
  }

  readonly handlers: Pick<OperationHandlers, "activity" | "relations" | "signalSession" | "endSessions"> = {
    activity: () => this.#shared("activity", () => this.#activity()),
    relations: ({ database }) => this.#relations(database),
    signalSession: (request) => this.#signal(request),
    endSessions: (request) => this.#endAll(request),
  };

  suspend(isSuspended: boolean): void {
    if (isSuspended) {
      void this.#ticker.stop();
    } else {
      this.#ticker.start();
    }
  }

  end(): void {
    void this.#ticker.stop();
  }

  #shared<T>(key: string, work: () => Promise<T>): Promise<T> {
    const running = this.#underWay.get(key) ?? work().finally(() => this.#underWay.delete(key));
    this.#underWay.set(key, running);
    return running as Promise<T>;
  }

  #inDatabase<T>(database: string, work: (sql: Sql) => Promise<T>, timeoutMs = quickMs): Promise<T> {
    const base = superuserConfig(this.#options);
    const visit = async (): Promise<T> => {
      const session = openSession({
        ...base,
        database,
        application_name: "quorate inspection",
        connectionTimeoutMillis: connectMs,
        query_timeout: timeoutMs + 500,
        options: `${base.options} -c statement_timeout=${timeoutMs} -c lock_timeout=500`,
      });
      try {
        return await work(session.sql);
      } finally {
        session.end();
        // A session adds itself to the server's counters when it ends.
        await Promise.race([session.closed, sleep(closeMs)]);
      }
    };
    return database === "postgres" ? visit() : this.#options.unnoticed(visit);
  }

  async #activity(): Promise<ReplyOf<"activity">> {
    const { config, node } = this.#options;
    const { sleep, postgres } = node.status();
    const without = (problem: string | null) => ({ server: null, problem, gateways: node.watchers.gateways });
    if (sleep === "suspended") {
      return without(null);
    }
    if (postgres !== "running") {
      return without(`its PostgreSQL is ${postgres}`);
    }
    const ownRoles = [config.replication.user, config.gateway?.user ?? []].flat();
    return readActivity((database, work) => this.#inDatabase(database, work), ownRoles).then(
      (server) => ({ ...without(null), server }),
      (error: unknown) => without(`its PostgreSQL doesn't answer: ${messageOf(error)}`),
    );
  }

  #relations(only: string | undefined, isPeriodic = false): Promise<DatabaseReport[]> {
    return this.#shared(JSON.stringify(["relations", only]), () => this.#readDatabases(only, isPeriodic));
  }

  async #readDatabases(only: string | undefined, isPeriodic: boolean): Promise<DatabaseReport[]> {
    const { paths, logger } = this.#options;
    const beganMs = Date.now();
    const samples = await readSamples(paths.sizes, beganMs);
    const all = await this.#inDatabase("postgres", (sql) => sql<{ oid: string; name: string }>(databasesSql));
    const sample: Sample = { atMs: beganMs, bytes: {} };
    const reports: DatabaseReport[] = [];
    let left = maxRelations;
    for (const { oid, name } of all.filter((each) => each.name === (only ?? each.name))) {
      const earlier = samples.find(({ bytes }) => oid in bytes);
      try {
        const spentMs = Date.now() - beganMs;
        if (spentMs > relationsMs) {
          throw refuse("there was no time left for it: name it with --database");
        }
        const read = await this.#inDatabase(
          name,
          (sql) => readRelations(sql, left + 1),
          allRelationsMs - spentMs,
        );
        const isWhole = read.relations.length <= left;
        const relations = read.relations.slice(0, left);
        left -= relations.length;
        if (isWhole) {
          sample.bytes[oid] = Object.fromEntries(relations.map((each) => [each.oid, each.bytes]));
        }
        reports.push({
          name,
          problem: isWhole ? null : `only its largest ${relations.length} tables and indexes were read`,
          countedSince: read.countedSince,
          earlierMs: earlier === undefined ? null : beganMs - earlier.atMs,
          relations: relations.map(({ oid: id, ...each }) => ({
            ...each,
            earlierBytes: earlier === undefined ? null : (earlier.bytes[oid]?.[id] ?? 0),
          })),
        });
      } catch (error) {
        reports.push({ name, problem: messageOf(error), countedSince: null, earlierMs: null, relations: [] });
      }
    }
    // An operator may ask during an incident. A sample that lacks databases then would stand for six hours.
    const isUsable = isPeriodic || all.every(({ oid }) => oid in sample.bytes);
    if (isUsable && isSampleDue(samples, beganMs)) {
      this.#sampledAtMs = beganMs;
      await writeSamples(paths.sizes, [...samples, sample]).catch((error: unknown) =>
        logger.warn({ err: error }, "could not store the sizes of tables"),
      );
    }
    return reports;
  }

  /** Every node takes samples, so that growth is still known after a failover. */
  async #sampleIfDue(): Promise<void> {
    const { node, paths, logger } = this.#options;
    const nowMs = Date.now();
    if (
      node.status().postgres !== "running" ||
      !isSampleDue([{ atMs: this.#sampledAtMs, bytes: {} }], nowMs)
    ) {
      return;
    }
    const samples = await readSamples(paths.sizes, nowMs);
    this.#sampledAtMs = samples.at(-1)?.atMs ?? 0;
    if (isSampleDue(samples, nowMs)) {
      await this.#relations(undefined, true).catch((error: unknown) =>
        logger.debug({ err: error }, "could not read the sizes of tables"),
      );
    }
  }

  async #signal({ action, about, at }: RequestOf<"signalSession">): Promise<boolean> {
    const { node, logger } = this.#options;
    logger.info({ session: about }, `an operator ${action === "end" ? "ends" : "cancels"} a session`);
    if ("gateway" in at) {
      const verb = action === "end" ? "KILL" : "CANCEL";
      const answer = await node.watchers.askGateway(at.gateway, [verb, "SESSION", at.id]);
      if ("error" in answer) {
        throw refuse(`the gateway ${at.gateway} may not have done it: ${answer.error}`);
      }
      return answer.rows.length > 0;
    }
    // The start of the process is compared too, because a later process may have got the same pid.
    const rows = await this.#inDatabase("postgres", (sql) =>
      sql<{ done: boolean }>(
        `select pg_${action === "end" ? "terminate" : "cancel"}_backend(pid) as done from pg_stat_activity
         where pid = $1 and ${startedSql} = $2 and ${sinceSql} = coalesce($3, ${sinceSql})
           and ${stateSinceSql} = coalesce($4, ${stateSinceSql})`,
        [at.pid, at.started, at.since, at.stateSince ?? null],
      ),
    );
    return rows[0]?.done === true;
  }

  async #endAll({ filter, states, forMs, at }: RequestOf<"endSessions">): Promise<string[]> {
    const { node, logger } = this.#options;
    const sessions = "gateway" in at ? at.ids : at.processes.map(({ id }) => id);
    logger.info({ filter, sessions }, "an operator ends the sessions that match a filter");
    if ("gateway" in at) {
      const words = ["KILL", "SESSION", at.ids.join(), "IF", states.join(), String(forMs)];
      const answer = await node.watchers.askGateway(at.gateway, words);
      if ("error" in answer) {
        throw refuse(`the gateway ${at.gateway} may not have done it: ${answer.error}`);
      }
      return answer.rows.map(([id]) => String(id));
    }
    const rows = await this.#inDatabase("postgres", (sql) =>
      sql<{ id: string; done: boolean }>(endAllSql, [JSON.stringify(at.processes), states, forMs]),
    );
    return rows.flatMap(({ id, done }) => (done ? id : []));
  }
}
