/** The two ends of a major upgrade: the twins take the places of their nodes, or they go. */

import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { raiseSequences } from "@quorate/config/raise-sequences.ts";
import { asPlainOption } from "@quorate/config/sharding-extension.ts";
import { twinOf } from "@quorate/config/twin.ts";
import { manage } from "@quorate/proto/management.ts";
import { type Deployment, filesOf, type Shard } from "../../deployment/deployment.ts";
import { askLeader as askSidecar, grpcAddress, leaderNode, takePicture } from "../../deployment/observe.ts";
import { withProgressOf } from "../../deployment/progress.ts";
import { withSocketOf } from "../../deployment/superuser.ts";
import { betweenSteps } from "../../interrupt.ts";
import { withSession } from "../../nodes/cohort.ts";
import { leave } from "../../nodes/rolling.ts";
import { say } from "../../report.ts";
import { column, Sessions } from "../../shards/sessions.ts";
import { askLeader } from "../../workflows/records.ts";
import { hasMoved, homeLast, type Part, persist, presentNodes, type Upgrade, withNodes } from "./clusters.ts";
import { databasesOf, upgradeRole } from "./contents.ts";
import { identifierOf } from "./gateways.ts";
import { labelOf } from "./members.ts";
import { settleRules } from "./rules.ts";

const moveTimeoutMs = 180_000;
/** A stop has a checkpoint. The sidecar ends one that makes no progress. */
const endTimeoutMs = 86_400_000;

/** Those of a local cluster must forget the old one, before a new node answers at its addresses. */
async function restartOrchestrators(old: Deployment): Promise<void> {
  const runAgain = filesOf(old)?.restartOrchestrators();
  await (runAgain && persist("the orchestrators to restart", async () => runAgain()));
}

async function retireOld(part: Part, force: boolean): Promise<void> {
  const { old, next, states } = part;
  const serving = presentNodes(part, force).flatMap((node) => {
    const stage = states.get(node.id)?.stage;
    return stage?.name === "in front" ? { node, stage } : [];
  });
  if (serving.length > 0) {
    say(`${labelOf(old)}stopping the old cluster`);
    const retired = { name: "retired", systemIdentifier: await identifierOf(next) } as const;
    await Promise.all(
      serving.map(({ node, stage }) => manage(grpcAddress(node), "stageTwin", { ...stage, ...retired })),
    );
    betweenSteps();
  }
  await restartOrchestrators(old);
}

/** These nodes lead or stream, at these addresses. */
export function awaitWorking(cluster: Shard, nodes: readonly RecordedNode[]): Promise<unknown> {
  const work = async (): Promise<boolean> => {
    const picture = await takePicture(cluster);
    return nodes.every(
      ({ id }) => picture.leader === id || picture.nodes.some((each) => each.id === id && each.streaming),
    );
  };
  const what = 'all nodes of the new cluster ("quorate status --twin")';
  return withProgressOf(cluster, (progress) => persist(what, work, { timeoutMs: moveTimeoutMs, progress }));
}

/** Like a rolling restart. The record names a node's next address before it moves, so that orchestrators find it. */
async function moveNodes(part: Part, force: boolean): Promise<void> {
  const { plan, old, states } = part;
  const nodes = presentNodes(part, force);
  const moved = new Set(nodes.map(({ id }) => id).filter((id) => hasMoved(states, id)));
  const places = () => plan.record.nodes.map((node) => (moved.has(node.id) ? node : twinOf(node, plan)));
  let { next } = part;
  await awaitWorking(next, nodes);
  await settleRules(next);
  const leader = await persist("a leader", () => leaderNode(next));
  const waiting = nodes.filter(({ id }) => !moved.has(id));
  for (const node of waiting.toSorted((a, b) => Number(a.id === leader.id) - Number(b.id === leader.id))) {
    await withSession(next, (session) => leave(session, node.id));
    moved.add(node.id);
    await persist("the cluster's record", () => askSidecar(next, "putNodes", { nodes: places() }));
    await manage(grpcAddress(node), "stageTwin", { name: "moving" });
    next = withNodes(next, places());
    await awaitWorking(next, nodes);
    betweenSteps();
    await settleRules(next);
    say(`${node.id} runs PostgreSQL ${plan.major} on its usual ports`);
  }
  const files = filesOf(old);
  const recorded = files?.listsMembers === true ? [] : plan.record.nodes;
  await persist("the cluster's record", () => askSidecar(next, "putNodes", { nodes: recorded }));
  await persist("the upgrade's role to go", () => askLeader(next, `drop role if exists ${upgradeRole}`));
  const binDir = [...states.values()].find((state) => state !== null)?.binDir;
  if (binDir !== undefined) {
    files?.adoptBinDir(binDir);
  }
  files?.tellGatewaysOfUpgrade(undefined);
}

/** All old shards stop before a node moves. Until the last one has, the new shards look for each other at both addresses. */
export async function takePlaces(upgrade: Upgrade, force: boolean): Promise<void> {
  for (const step of [retireOld, moveNodes]) {
    for (const part of homeLast(upgrade)) {
      await step(part, force);
    }
  }
  await endTwins(upgrade, { keep: false, force });
}

export async function endTwins(
  upgrade: Upgrade,
  { keep, force }: Record<"keep" | "force", boolean>,
): Promise<void> {
  for (const part of homeLast(upgrade)) {
    await Promise.all(
      presentNodes(part, force).map((node) => manage(grpcAddress(node), "endTwin", { keep }, endTimeoutMs)),
    );
  }
}

/** Each import has a schema that the role owns, and slots with the same id. */
const sweepSql = `do $$ begin
  perform pg_drop_replication_slot(slot_name) from pg_replication_slots, pg_namespace
  where nspowner = '${upgradeRole}'::regrole and slot_name ^@ (replace(nspname, '_import', '') || '_');
  set local lock_timeout = 100;
  drop owned by ${upgradeRole} cascade;
end $$`;

/** Behind a closed gate the database has got the new cluster's rows, but not its sequences. */
async function sweepDatabase(old: Shard, database: string): Promise<void> {
  await withSocketOf(await leaderNode(old), async (server) => {
    await using sessions = new Sessions();
    const session = await sessions.open(server, database, asPlainOption);
    const gateSql =
      "select oid::regclass::text from pg_class where relname = 'gate' and relowner = $1::regrole";
    const [gate] = await column(session, gateSql, [upgradeRole]);
    if (gate !== undefined && (await column(session, `select from ${gate} where not is_open`)).length > 0) {
      const { failed } = await raiseSequences(session);
      say(
        `warns   ${database}: the new cluster's last transactions may be missing. Sequences now continue behind their integer columns. ` +
          `Raise all others with setval()${failed.map((each) => `, and ${each}`).join("")}.`,
      );
    }
    await session.query(sweepSql);
  });
}

/** Removes all that the upgrade has made in the old cluster. It doesn't need the new one. */
export function sweepOld({ old }: Part): Promise<void> {
  return persist("the old cluster to be cleaned", async () => {
    if ((await askLeader(old, "select from pg_roles where rolname = $1", upgradeRole)).length > 0) {
      await askLeader(old, `alter role ${upgradeRole} nologin`);
      await askLeader(
        old,
        "select pg_terminate_backend(pid, 1000) from pg_stat_activity where usename = $1",
        upgradeRole,
      );
      for (const database of await databasesOf(old)) {
        await sweepDatabase(old, database);
      }
      await askLeader(old, `drop role ${upgradeRole}`);
    }
  });
}
