/** quorate events: the audit trail, put together from all nodes in reach. */
import { randomBytes } from "node:crypto";
import { type Condition, conditionOf, messageOf } from "@quorate/common";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { connectSidecar } from "@quorate/proto";
import { type AuditEvent, AuditTrail, isRoutine, mergeEvents } from "@quorate/proto/coordination/events.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { grpcAddress, whyNoneAnswers } from "../deployment/observe.ts";
import { warn } from "../report.ts";

const maxEvents = 100_000;

type Kept = {
  readonly node: string;
  readonly lines: readonly string[];
  readonly problem?: string;
  readonly condition?: Condition | undefined;
};

async function ask(node: ClusterNode, limit: number): Promise<Kept> {
  const client = connectSidecar(grpcAddress(node));
  try {
    const reply = await client.events({ limit });
    return reply.ok
      ? { node: node.id, lines: reply.events }
      : { node: node.id, lines: [], problem: reply.refusal.message };
  } catch (error) {
    return { node: node.id, lines: [], problem: messageOf(error), condition: conditionOf(error) };
  } finally {
    client.close();
  }
}

/** `silent`: the nodes that have not answered. */
export async function collectEvents(
  cluster: Shard,
  limit = maxEvents,
): Promise<{ all: AuditEvent[]; silent: string[] }> {
  const kept = await Promise.all(cluster.file.nodes.map((node) => ask(node, limit)));
  const silent = kept.filter(({ problem }) => problem !== undefined).map(({ node }) => node);
  if (silent.length === kept.length) {
    throw whyNoneAnswers(
      cluster,
      kept.map(({ condition }) => condition),
    );
  }
  return { all: mergeEvents(kept.map(({ lines }) => lines)), silent };
}

/** Into the audit trail of every node in reach. Returns how many have it. */
export async function recordEvent({ file }: Shard, event: Omit<AuditEvent, "id" | "at">): Promise<number> {
  const clients = new Map(file.nodes.map((node) => [node.id, connectSidecar(grpcAddress(node))]));
  const count = await new AuditTrail({
    by: event.by,
    coordinator: `${event.kind}-${randomBytes(6).toString("hex")}`,
    nodes: () => [...clients.keys()],
    client: (id) => clients.get(id),
  }).record(event);
  for (const client of clients.values()) {
    client.close();
  }
  return count;
}

/**
 * For a change that the leader can't see in the record. The nodes add the operator's name. A failure is recorded too,
 * because it may have come after the change.
 */
export async function audited<T>(
  cluster: Shard,
  row: string,
  what: string,
  work: () => Promise<T>,
): Promise<T> {
  const startedMs = performance.now();
  let ok = false;
  try {
    const result = await work();
    ok = true;
    return result;
  } finally {
    await recordEvent(cluster, {
      by: "operator",
      kind: "change",
      row,
      reason: "requested by an operator",
      outcome: `${ok ? "finished" : "failed"}: ${what}`,
      ok,
      durationMs: Math.round(performance.now() - startedMs),
    });
  }
}

export type EventsOptions = {
  readonly lines?: number;
  readonly withoutRoutine?: boolean;
};

const defaultLines = 50;

export async function events(
  cluster: Shard,
  id: string | undefined,
  options: EventsOptions,
): Promise<AuditEvent | AuditEvent[]> {
  const { all, silent } = await collectEvents(cluster);
  if (id !== undefined) {
    return find(all, id);
  }
  for (const node of silent) {
    warn(`${node} doesn't answer; what only it has is missing here`);
  }
  return all
    .filter((event) => options.withoutRoutine !== true || !isRoutine(event))
    .slice(-(options.lines ?? defaultLines));
}

function find(all: readonly AuditEvent[], id: string): AuditEvent {
  const found = all.find((event) => event.id === id);
  if (found !== undefined) {
    return found;
  }
  throw orchestratorErrors.error(
    "bad_option",
    `there is no event ${id}: "quorate events" lists them, with each id at the end of its line`,
  );
}
