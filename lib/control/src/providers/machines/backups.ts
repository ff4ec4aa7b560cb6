/** The backups of nodes that are found at an address. A table at home lists the restore points that commands have made. */
import { codeOf, formats, parseStored, stamped } from "@quorate/common";
import { sharedSchema } from "@quorate/config/machine-files.ts";
import { type Point, pointSchema } from "@quorate/config/restore-points.ts";
import { manage } from "@quorate/proto/management.ts";
import { workTimeoutMs } from "../../backups/backup-nodes.ts";
import { choiceInRequest, noSecondRepository } from "../../backups/chosen-repository.ts";
import type { Shard } from "../../deployment/deployment.ts";
import { anyNode, grpcAddress, takePicture } from "../../deployment/observe.ts";
import type { Backups } from "../../deployment/provider.ts";
import { openShards } from "../../deployment/shard-set.ts";
import { maxRequested, pointsTable } from "../../shards/point-list.ts";
import { askLeader } from "../../workflows/records.ts";

const findTimeoutMs = 3_600_000;

async function requestedOf(home: Shard): Promise<Point[]> {
  if (
    (await takePicture(home)).leader === null ||
    (await askLeader(home, "select where to_regclass($1) is null", pointsTable)).length > 0
  ) {
    return [];
  }
  const rows = await askLeader<{ point: unknown }>(home, `select point from ${pointsTable} order by at`);
  return rows.flatMap(
    ({ point }) => parseStored(formats.restorePoints, pointSchema, point, pointsTable).data ?? [],
  );
}

async function keepRequested(home: Shard, point: Point): Promise<void> {
  await askLeader(
    home,
    `select pg_advisory_xact_lock(hashtext('${pointsTable}'));
     create table if not exists ${pointsTable} (at timestamptz primary key, point json not null);
     alter table ${pointsTable} enable row level security;
     delete from ${pointsTable} where at in (select at from ${pointsTable} order by at desc offset ${maxRequested - 1})`,
  );
  const stored = JSON.stringify(stamped(formats.restorePoints, point));
  await askLeader(home, `insert into ${pointsTable} values ($1, $2)`, point.at, stored);
}

const listOf = async (shard: Shard) =>
  manage(grpcAddress(await anyNode(shard)), "listBackups", choiceInRequest());

export const backupsOnNodes = (shard: Shard): Backups => ({
  list: () => listOf(shard),
  verify: async () =>
    manage(grpcAddress(await anyNode(shard)), "verifyBackups", choiceInRequest(), workTimeoutMs),
  access: async () =>
    sharedSchema.parse(
      JSON.parse(await manage(grpcAddress(await anyNode(shard)), "secret", { name: "backup" })),
    ),
  requested: () => requestedOf(shard),
  keepRequested: (point) => keepRequested(shard, point),
  points: async (query) =>
    manage(
      grpcAddress(await anyNode(shard)),
      "findPoints",
      { ...query, ...choiceInRequest() },
      findTimeoutMs,
    ).catch((error: unknown) => (codeOf(error) === "rpc_protocol" ? [] : Promise.reject(error))),
  async checkSecondRepository() {
    if ((await takePicture(shard)).backup?.second === undefined) {
      throw noSecondRepository(shard.file.cluster);
    }
  },
  // A shard that has been removed or doesn't answer can't be asked, so its points stay.
  async backupsOf(name) {
    const [other] = shard.file.shards?.includes(name) === true ? await openShards(shard, [name]) : [];
    const answers = other !== undefined && (await anyNode(other).then(Boolean, () => false));
    return answers ? listOf(other) : undefined;
  },
});
