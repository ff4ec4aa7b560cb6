/** quorate move: tables of a sharded database get another key or place, while they are used (docs/moving.md). */
import type { OpenCluster } from "../cluster/files.ts";
import { cliErrors } from "../error-codes.ts";
import { formatTable } from "../view.ts";
import { answer, say } from "../voice.ts";
import { askHome, beginWorkflow } from "./records.ts";
import { watchUntilFollowing } from "./verbs.ts";

export type MoveOptions = {
  readonly key?: string;
  readonly to?: string;
  readonly reference?: true;
  readonly database?: string;
  readonly name?: string;
  readonly dryRun?: boolean;
};

/** As quorate.plan_move() gives them. */
type Place = { readonly key?: string; readonly shard?: string };
type MovedTable = {
  readonly schema: string;
  readonly name: string;
  readonly old: Place;
  readonly new: Place;
};

const describePlace = ({ key, shard }: Place): string =>
  key !== undefined ? `sharded by ${key}` : shard !== undefined ? `single, on ${shard}` : "reference";

/** `argument`: TABLE, or TABLE=KEY. */
function wishOf(argument: string, { key, to, reference }: MoveOptions): [string, object] {
  const [, table = argument, own] = /^((?:"[^"]*"|[^"=])+)=(.+)$/.exec(argument) ?? [];
  if ((own ?? key ?? to ?? reference) === undefined) {
    throw cliErrors.error(
      "refused",
      `where is ${table} to go? Add --key, --to or --reference, or write ${table}=KEY`,
    );
  }
  return [table, own === undefined ? { key, to, reference } : { key: own }];
}

export async function move(
  cluster: OpenCluster,
  tables: readonly string[],
  options: MoveOptions,
): Promise<void> {
  const { database = cluster.file.app.database, name = "" } = options;
  const wishes = JSON.stringify(Object.fromEntries(tables.map((each) => wishOf(each, options))));
  const isSharded = "select from pg_extension where extname = 'quorate_sharding'";
  if ((await askHome(cluster, database, isSharded)).length === 0) {
    throw cliErrors.error(
      "refused",
      `database "${database}" has no shards: name a sharded one with --database`,
    );
  }
  const planSql =
    "select t.* from jsonb_to_recordset(quorate.plan_move($1)) t (schema text, name text, old jsonb, new jsonb)";
  const planned = await askHome<MovedTable>(cluster, database, planSql, wishes);
  const rows = planned.map((each) => [
    `${each.schema}.${each.name}`,
    describePlace(each.old),
    describePlace(each.new),
  ]);
  formatTable([["TABLE", "NOW", "AFTER THE SWITCH"], ...rows]).forEach(say);
  if (options.dryRun === true) {
    say("nothing stands in the way, and nothing was changed");
    answer({ tables: planned });
    return;
  }
  const started = await beginWorkflow(
    cluster,
    "quorate.move_tables($1, $2, nullif($3, ''))",
    database,
    wishes,
    name,
  );
  answer(await watchUntilFollowing(cluster, started));
}
