/** quorate backup now | list, and quorate restore, for all shards together. */
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { newSystemIdentifier } from "@quorate/backup/control-file.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import type { BackupType } from "@quorate/config/backup-config.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import pg from "pg";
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
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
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
import { dirOf, writeShards } from "./files.ts";
import { planShards } from "./plan.ts";
import { makePoint, type Point, pointsFile, pointsOf, shardedDatabases } from "./points.ts";

const speaker = ({ json }: JsonOption) => (json === true ? console.error : console.log);
const shown = ({ name, at, backups }: Point) => ({ name, at, backups });

export async function backUpShards(
  home: OpenCluster,
  options: JsonOption & { readonly type?: BackupType },
): Promise<void> {
  const say = speaker(options);
  for (const shard of shardsOf(home)) {
    const { cluster } = shard.file;
    const made = await makeBackup(shard, options.type).catch((error: unknown) => {
      console.error(`${cluster} has no new backup, so no restore point was made`);
      throw error;
    });
    say(`${cluster}: ${made.message}`);
  }
  const point = await makePoint(home);
  say(`All shards can be restored to one moment with: quorate restore --to-name ${point.name} --into DIR`);
  say(`Keep a copy of ${pointsFile(home)}: a restore needs it, and the backups don't hold it.`);
  if (options.json === true) {
    console.log(JSON.stringify(shown(point), undefined, 2));
  }
}

/** Those whose backups all their shards still have. */
async function restorablePoints(home: OpenCluster): Promise<Point[]> {
  const points = pointsOf(home);
  const kept = new Map<string, string[]>();
  const names = [...new Set(points.flatMap(({ backups }) => Object.keys(backups)))];
  await Promise.all(
    [...new Set([home.file.cluster, ...names])]
      .filter((name) => clusterExists(dirOf(home, name)))
      .map(async (name) => {
        const backups = await backupsOf(openCluster(dirOf(home, name)));
        kept.set(
          name,
          backups.map(({ label }) => label),
        );
      }),
  );
  return points.filter(({ backups }) =>
    Object.entries(backups).every(([shard, label]) => kept.get(shard)?.includes(label)),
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

/** The restored shard finishes its prepared transactions, and learns who the other copies are. */
async function joinCopies(
  client: ReplayClient,
  { decided }: Point,
  identifiers: ReadonlyMap<string, string>,
): Promise<void> {
  for (const { gid, database } of await client.query(
    "select gid, database from pg_prepared_xacts where gid like 'quorate:%'",
  )) {
    const end = decided.includes(String(gid)) ? "commit" : "rollback";
    await client.query(`${end} prepared ${pg.escapeLiteral(String(gid))}`, String(database));
  }
  const updates = [...identifiers].map(
    ([name, identifier]) =>
      `update quorate.shards set identifier = '${identifier}' where name = ${pg.escapeLiteral(name)}`,
  );
  for (const database of await shardedDatabases(client.query)) {
    await client.query(updates.join(";"), database);
  }
}

/** The original's workflows don't run in a copy. Its tables keep the side that served, which is the same on all shards. */
async function endMoves(client: ReplayClient): Promise<void> {
  for (const database of await shardedDatabases(client.query)) {
    await client.query("select quorate.end_move(id) from quorate.moves", database);
  }
  if ((await client.query("select from pg_extension where extname = 'quorate_workflows'")).length > 0) {
    await client.query("delete from quorate.workflow_records where kind in ('move', 'reshard', 'alter')");
  }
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
            join: (client) => joinCopies(client, point, identifiers).then(() => endMoves(client)),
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
