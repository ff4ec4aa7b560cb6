/** After new files have reached all nodes: ALTER EXTENSION … UPDATE in each database that has an older version. */
import { messageOf } from "@quorate/common";
import type { BundleContents } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { leaderNode } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";
import { finalError } from "../jobs/steps.ts";
import { addToResult, say, warn } from "../report.ts";
import { databasesOf, Sessions } from "../shards/sessions.ts";
import { ownerOf, updateAsOwner, updateSql } from "./update-as-owner.ts";
import { outdatedIn, usesIn } from "./uses.ts";

/** The definitions of a sharded database change only through a gateway, where the command has no login. */
export async function updateDatabases(shards: readonly Shard[], bundle: BundleContents): Promise<void> {
  const left = new Map<string, { database: string; sql: string; who: string }>();
  const failures: string[] = [];
  for (const shard of shards) {
    const outdated = outdatedIn(await usesIn(shard), bundle);
    await withSocketIn(shard, await leaderNode(shard), async (server) => {
      const sharded = outdated.length === 0 ? [] : await databasesOf(server);
      for (const { database, name, version, to } of outdated) {
        const sql = updateSql(name);
        const place = shards.length > 1 ? `${shard.file.cluster}/${database}` : database;
        if (sharded.includes(database)) {
          const key = JSON.stringify([database, name]);
          await using sessions = new Sessions();
          const owner = await ownerOf(await sessions.open(server, database), name);
          const who =
            owner?.mayUpdate === true && !owner.hasOnlyObjects ? `the role ${owner.name}` : "a superuser";
          // Home comes first. A shard that was added later may know only the owners of the objects.
          left.set(key, left.get(key) ?? { database, sql, who });
          continue;
        }
        try {
          await updateAsOwner(server, database, name);
          say(`${place}: updated ${name} from ${version} to ${to}`);
        } catch (error) {
          failures.push(`${place}: ${sql}: ${messageOf(error)}`);
        }
      }
    });
  }
  addToResult({ statementsLeft: [...left.values()].map(({ database, sql }) => ({ database, sql })) });
  for (const { database, sql, who } of left.values()) {
    warn(`The database ${database} is sharded. Connect to it through a gateway as ${who}, and run: ${sql};`);
  }
  if (failures.length > 0) {
    const what =
      "the new files are in use, but some databases keep the old definitions. Run the command again";
    throw finalError([`${what}:`, ...failures].join("\n  "));
  }
}
