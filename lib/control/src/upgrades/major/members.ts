/** The shards of a major upgrade. They change their version together. */
import type { Finding } from "@quorate/config/import-spec.ts";
import type { Deployment, Shard } from "../../deployment/deployment.ts";
import { joinedShards } from "../../deployment/shard-set.ts";
import { cliErrors } from "../../error-codes.ts";
import { namesOf } from "../../shards/layout.ts";
import { askLeader } from "../../workflows/records.ts";

export async function checkAllJoined(home: Deployment): Promise<void> {
  const { names = namesOf(home), adding = [] } = (await joinedShards(home)) ?? {};
  const other = namesOf(home).find((name) => !names.includes(name) || adding.includes(name));
  if (other !== undefined) {
    throw cliErrors.error(
      "refused",
      `the shard ${other} is being added or removed: finish that first, see "quorate shard list"`,
    );
  }
}

export async function shardedNames(home: Shard): Promise<string[]> {
  const sql = `select datname from pg_database d join pg_db_role_setting on setdatabase = d.oid
    where setrole = 0 and 'quorate.sharded=on' = any (setconfig) order by 1`;
  return (await askLeader<{ datname: string }>(home, sql)).map(({ datname }) => datname);
}

/** Begins a line about one of several shards. */
export const labelOf = ({ file }: Shard): string =>
  (file.shards?.length ?? 0) > 1 ? `${file.cluster}: ` : "";

/** Pure. What several shards have found is said once, after all their names. */
export function mergeFindings(findings: readonly Finding[], shards: readonly string[]): Finding[] {
  const parts = findings.map((finding) => {
    const shard = shards.find((name) => finding.text.startsWith(`${name}: `));
    return { finding, shard, rest: finding.text.slice(shard === undefined ? 0 : `${shard}: `.length) };
  });
  return [...Map.groupBy(parts, ({ rest }) => rest)].flatMap(([rest, same]) => {
    const names = [...new Set(same.flatMap(({ shard }) => shard ?? []))];
    const text = names.length === 0 ? rest : `${names.join(", ")}: ${rest}`;
    return same.slice(-1).map(({ finding }) => ({ ...finding, text }));
  });
}
