/** After new files have reached all nodes: ALTER EXTENSION … UPDATE in each database that has an older version. */
import { messageOf } from "@quorate/common";
import type { BundleContents } from "@quorate/proto/management.ts";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { leaderNode } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";
import { finalError } from "../jobs/steps.ts";
import { addToResult, say, warn } from "../report.ts";
import { databasesOf, Sessions } from "../shards/sessions.ts";
import { outdatedIn, usesIn } from "./uses.ts";

/** Clients queue behind a statement that waits for a lock, so it doesn't wait long. */
const options = "-c lock_timeout=5s -c deadlock_timeout=1s -c event_triggers=on";

/** The definitions of a sharded database change only through a gateway, where the command has no superuser's login. */
export async function updateDatabases(shards: readonly Shard[], bundle: BundleContents): Promise<void> {
  const left = new Map<string, { database: string; sql: string }>();
  const failures: string[] = [];
  for (const shard of shards) {
    const outdated = outdatedIn(await usesIn(shard), bundle);
    await withSocketIn(shard, await leaderNode(shard), async (server) => {
      const sharded = outdated.length === 0 ? [] : await databasesOf(server);
      for (const { database, name, version, to } of outdated) {
        const sql = `ALTER EXTENSION ${pg.escapeIdentifier(name)} UPDATE`;
        const place = shards.length > 1 ? `${shard.file.cluster}/${database}` : database;
        if (sharded.includes(database)) {
          left.set(JSON.stringify([database, name]), { database, sql });
          continue;
        }
        try {
          await using sessions = new Sessions();
          await (await sessions.open(server, database, options)).query(sql);
          say(`${place}: updated ${name} from ${version} to ${to}`);
        } catch (error) {
          failures.push(`${place}: ${sql}: ${messageOf(error)}`);
        }
      }
    });
  }
  addToResult({ statementsLeft: [...left.values()] });
  for (const { database, sql } of left.values()) {
    warn(
      `The database ${database} is sharded. Connect to it through a gateway as a superuser, and run: ${sql};`,
    );
  }
  if (failures.length > 0) {
    const what =
      "the new files are in use, but some databases keep the old definitions. Run the command again";
    throw finalError([`${what}:`, ...failures].join("\n  "));
  }
}
