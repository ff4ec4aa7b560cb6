/** quorate backup now | list, and quorate restore, for all shards together. */

import { newSystemIdentifier } from "@quorate/backup/control-file.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import type { BackupType } from "@quorate/config/backup-config.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { backupsOf, type JsonOption, makeBackup } from "../backup.ts";
import { backupConfigOf, withBackupSource } from "../cluster/backup-source.ts";
import {
  clusterExists,
  localBackup,
  type OpenCluster,
  openCluster,
  paths,
  shardsOf,
} from "../cluster/files.ts";
import { basePortOf } from "../cluster/plan.ts";
import { memberShards } from "../cluster/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { bad } from "../machine/places.ts";
import {
  checkInto,
  fillDirectory,
  newPlan,
  type RestoreRequest,
  targetOf,
  writeRecords,
} from "../restore.ts";
import { restoreFirstNode } from "../restore-node.ts";
import { takePicture } from "../sightings.ts";
import { finishPrepared, leaveOriginal } from "./copies.ts";
import { dirOf, writeShards } from "./files.ts";
import { planShards } from "./plan.ts";
import { type Point, pointsFile, pointsOf } from "./point-list.ts";
import { makePoint } from "./points.ts";

const speaker = ({ json }: JsonOption) => (json === true ? console.error : console.log);
const shown = ({ name, at, backups }: Point) => ({ name, at, backups });

function howToRestore({ name, at, backups }: Point): string {
  return [
    `To restore all shards to ${at}, give each a new machine, and the output of "quorate secret backup --shard NAME":`,
    ...Object.entries(backups).map(
      ([shard, label]) =>
        `  quorate node init --cluster ${shard} --id ${shard}n1 --from-backup ${shard}.json --to-name ${name} --backup-set ${label} --no-start`,
    ),
    'Then start them with a shardsFile, and run "quorate shard join" (docs/scale-out.md).',
  ].join("\n");
}

export async function backUpShards(
  home: OpenCluster,
  options: JsonOption & { readonly type?: BackupType },
): Promise<void> {
  const say = speaker(options);
  for (const shard of await memberShards(home)) {
    const { cluster } = shard.file;
    const made = await makeBackup(shard, options.type).catch((error: unknown) => {
      console.error(`${cluster} has no new backup, so no restore point was made`);
      throw error;
    });
    say(`${cluster}: ${made.message}`);
  }
  const point = await makePoint(home);
  if (home.remote === true) {
    say("Keep these lines: if home is lost, so is its list of restore points.");
    say(howToRestore(point));
  } else {
    say(`All shards can be restored to one moment with: quorate restore --to-name ${point.name} --into DIR`);
    say(`Keep a copy of ${pointsFile(home)}: a restore needs it, and the backups don't hold it.`);
  }
  if (options.json === true) {
    console.log(JSON.stringify(shown(point), undefined, 2));
  }
}

/** Those whose backups all their shards still have. On machines, a removed shard can't be asked, so its points stay. */
async function restorablePoints(home: OpenCluster): Promise<Point[]> {
  const points = await pointsOf(home);
  const names = new Set([home.file.cluster, ...points.flatMap(({ backups }) => Object.keys(backups))]);
  const shards =
    home.remote === true
      ? await memberShards(home)
      : [...names]
          .map((name) => dirOf(home, name))
          .filter(clusterExists)
          .map(openCluster);
  const kept = new Map(
    await Promise.all(shards.map(async (shard) => [shard.file.cluster, await backupsOf(shard)] as const)),
  );
  return points.filter(({ backups }) =>
    Object.entries(backups).every(
      ([shard, label]) => kept.get(shard)?.some((each) => each.label === label) ?? home.remote,
    ),
  );
}

export async function listPoints(home: OpenCluster, { json }: JsonOption): Promise<void> {
  const points = await restorablePoints(home);
  if (json === true) {
    console.log(JSON.stringify(points.map(shown), undefined, 2));
    return;
  }
  const lines = points.map(({ name, at }) => `${name}  ${at.slice(0, 19)}Z`);
  console.log(
    lines.length > 0
      ? lines.join("\n")
      : 'no restore point of all shards yet: "quorate backup now" makes one',
  );
  console.error("Add --shard for the backups of one shard.");
}

/** Undefined: the present. */
async function choosePoint(
  home: OpenCluster,
  word: string | undefined,
  request: RestoreRequest,
): Promise<Point | undefined> {
  const target = targetOf(word, request);
  const points = await restorablePoints(home);
  const named = points.find(({ name }) => target.kind === "name" && name === target.name);
  const leaders = await Promise.all(shardsOf(home).map(async (shard) => (await takePicture(shard)).leader));
  if (named !== undefined || (target.kind === "latest" && !leaders.includes(null))) {
    return named;
  }
  const problem =
    target.kind === "latest"
      ? "a shard has no leader, and the archives end at different moments"
      : "that is not a restore point of all shards";
  const newest = points.at(-1);
  const instead =
    newest === undefined
      ? `${pointsFile(home)} lists none: put your copy of that file back, or make one with "quorate backup now"`
      : `The newest is --to-name ${newest.name}`;
  throw cliErrors.error(
    "wrong_shard",
    `${problem}, so the copy could have half of a transaction. Use a restore point from "quorate backup list". ${instead}. With --shard you get one shard's rows of any moment`,
  );
}

/** The data goes from the repository to the new machines. From here: the point, and the commands. */
async function prepareForMachines(
  home: OpenCluster,
  word: string | undefined,
  request: RestoreRequest,
): Promise<void> {
  const { into, nodes, basePort, check, toLsn, toTime, toName } = request;
  if ((into ?? nodes ?? basePort ?? check ?? toLsn) !== undefined) {
    throw bad(
      "--into, --nodes, --base-port, --check and --to-lsn are not for all shards on machines: leave them out",
    );
  }
  const target = targetOf(word ?? ((toTime ?? toName) === undefined ? "latest" : undefined), request);
  const fits = ({ name, at }: Point): boolean =>
    target.kind === "time"
      ? Date.parse(at) <= Date.parse(`${target.time.replace(" ", "T")}:00`)
      : name === toName;
  const point =
    target.kind === "latest" ? await makePoint(home) : (await restorablePoints(home)).findLast(fits);
  if (point === undefined) {
    throw cliErrors.error(
      "no_backups",
      `no restore point of all shards is ${toName === undefined ? `as old as ${toTime}` : `named ${toName}`}: see "quorate backup list"`,
    );
  }
  console.log(request.json === true ? JSON.stringify(shown(point), undefined, 2) : howToRestore(point));
}

export async function restoreShards(
  home: OpenCluster,
  word: string | undefined,
  request: RestoreRequest,
): Promise<void> {
  if ((request.name ?? request.backupSet ?? request.dryRun) !== undefined) {
    throw cliErrors.error(
      "wrong_shard",
      "--name, --backup-set and --dry-run are for one shard: add --shard, or leave them out",
    );
  }
  if (home.remote === true) {
    return prepareForMachines(home, word, request);
  }
  const say = speaker(request);
  const model = newPlan(home, request);
  const { binDir, policy, nodes } = model;
  const zones = [...new Set(nodes.map(({ zone }) => zone))];
  const chosen = await choosePoint(home, word, request);
  const originals =
    chosen === undefined
      ? shardsOf(home)
      : Object.keys(chosen.backups).map((name) => openCluster(dirOf(home, name)));
  const names = originals.map(({ file }) => file.cluster);
  const size = { names, nodes: nodes.length, zones, policy, basePort: basePortOf(model) };
  const dir = await checkInto(request, planShards(size, binDir));
  const point = chosen ?? (await makePoint(home));
  const { postgres, backup } = backupConfigOf(home);
  const nowMs = Date.now();
  const identifiers = new Map(
    originals.map(({ file }, at) => [file.cluster, String(newSystemIdentifier(nowMs, at))]),
  );
  await fillDirectory(dir, async () => {
    const copies = shardsOf(
      writeShards({ ...size, dir, settings: postgres.settings }, binDir, localBackup(backup.pgbackrest)),
    );
    for (const [at, copy] of copies.entries()) {
      betweenSteps();
      const {
        cluster,
        nodes: [first],
      } = copy.file;
      await withBackupSource(originals[at] as OpenCluster, async (source) => {
        const { settings } = await restoreFirstNode({
          source,
          found: await lookForRestore(
            source.pgbackrest,
            { kind: "name", name: point.name },
            point.backups[cluster],
          ),
          into: loadSidecarConfig(paths.sidecarConfig(copy.dir, first?.id ?? "")),
          check: request.check === true,
          say: (line) => say(`${cluster}: ${line}`),
          shard: {
            born: { nowMs, random: at },
            join: ({ query }) =>
              finishPrepared(query, (gid) => point.decided.includes(gid)).then(() =>
                leaveOriginal(query, identifiers),
              ),
          },
        });
        await writeRecords(copy.dir, copy.file, settings);
      });
    }
  });
  say(
    `\nAll ${originals.length} shards are restored to ${point.at}. Start them with\n  quorate up --dir ${dir}`,
  );
  if (request.json === true) {
    console.log(JSON.stringify({ dir, ...shown(point) }, undefined, 2));
  }
}
