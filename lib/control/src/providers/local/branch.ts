/**
 * quorate branch --into: a running copy of any cluster on this machine, as it is or was. It is a restore that needs no
 * choice of ports, and is started. A local cluster without shards is copied from its leader, so it needs no backups.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import { codeOf } from "@quorate/common";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { momentOf } from "../../backups/moment.ts";
import { afterArchiveRepair, leadingIn } from "../../backups/newest-commits.ts";
import { archiveNow, type RestoreRequest } from "../../backups/restore.ts";
import { isLocal, type LocalShard, type Shard } from "../../deployment/deployment.ts";
import { leaderNode } from "../../deployment/observe.ts";
import { cliErrors } from "../../error-codes.ts";
import { archiveMoment, pointOfPresent } from "../../shards/restore.ts";
import { parseShardsSecret, secretOfShard, secretOfShards } from "../../shards/secret.ts";
import { paths } from "./files.ts";
import { basePortOf, defaultBasePort, defaultPolicy } from "./plan.ts";
import { checkInto, makeLocalCopy, newPlan, restore } from "./restore.ts";
import { restoreFromSecret, restoreShards, restoreUnsharded } from "./restore-shards.ts";
import { up } from "./up.ts";

export type BranchRequest = {
  readonly into: string;
  readonly moment?: string;
  readonly nodes?: number;
  readonly basePort?: number;
  readonly isTemporary?: boolean;
};

type Copy = (request: RestoreRequest) => Promise<unknown>;

const portStep = 100;
const maxPortTries = 50;

function fromLeader(original: LocalShard): Copy {
  return async (request) => {
    const plan = newPlan(original, request);
    const dir = await checkInto(request, [plan]);
    const leader = (await leadingIn(original)) ?? (await leaderNode(original));
    const from = loadNodeConfig(paths.sidecarConfig(original.dir, leader.id));
    const backup = request.isTemporary === true ? undefined : from.backup;
    const like = { settings: from.postgres.settings, backup };
    return makeLocalCopy(dir, plan, like, { kind: "leader", from });
  };
}

/** The data comes from the repository, so this machine must reach that. */
async function fromRepository(home: Shard, toTime: string | undefined): Promise<Copy> {
  const hasShards = home.file.shards !== undefined;
  const secret = parseShardsSecret(await (hasShards ? secretOfShards : secretOfShard)(home));
  const repository = secret.backup?.["repository"] as { type: string; path: string } | undefined;
  if (repository?.type === "posix" && !existsSync(repository.path)) {
    throw cliErrors.error(
      "no_backups",
      `a branch is made from the backups, but this machine has no ${repository.path}: mount it here`,
    );
  }
  let closed: string | undefined;
  if (!hasShards) {
    closed = await archiveNow(home, { kind: toTime === undefined ? "latest" : "time" });
  } else if (toTime !== undefined) {
    await archiveMoment(home, { kind: "time", time: toTime });
  }
  const toName = hasShards && toTime === undefined ? (await pointOfPresent(home)).name : undefined;
  const word = (toTime ?? toName) === undefined ? "latest" : undefined;
  // An only shard may have restore points from the time when it had others.
  const restoreFrom = hasShards ? restoreFromSecret : restoreUnsharded;
  return (request) =>
    afterArchiveRepair(closed, () => restoreFrom(secret, word, { ...request, toTime, toName }));
}

async function copyOf(home: Shard, moment: string | undefined): Promise<Copy> {
  const toTime = moment === undefined || moment === "now" ? undefined : momentOf(moment, Date.now());
  if (!isLocal(home)) {
    return fromRepository(home, toTime);
  }
  // Its own policy may need more nodes than the branch has.
  const original = { ...home, file: { ...home.file, policy: defaultPolicy } };
  const hasShards = home.file.shards !== undefined;
  if (moment === undefined && !hasShards) {
    return fromLeader(original);
  }
  const word = toTime === undefined ? "latest" : undefined;
  return (request) => (hasShards ? restoreShards : restore)(original, word, { ...request, toTime });
}

export async function branch(home: Shard, request: BranchRequest) {
  const { into, moment, nodes = 1, basePort, isTemporary = false } = request;
  await checkInto({ into }, []);
  const copy = await copyOf(home, moment);
  const name = home.file.shards === undefined && { name: `${home.file.cluster.slice(0, 40)}-branch` };
  const firstPort = isLocal(home) ? basePortOf(newPlan(home, {})) : defaultBasePort + portStep;
  // Ports are checked before anything is written.
  for (let tries = 1; ; tries++) {
    try {
      await copy({
        into,
        nodes,
        ...name,
        isBranch: true,
        isTemporary,
        basePort: basePort ?? firstPort + (tries - 1) * portStep,
      });
      break;
    } catch (error) {
      if (codeOf(error) !== "port_taken" || basePort !== undefined || tries === maxPortTries) {
        throw error;
      }
    }
  }
  return up({ dir: path.resolve(into), detach: true });
}
