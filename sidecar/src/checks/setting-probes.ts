/** What ALTER SYSTEM, ALTER … SET or an edited postgresql.conf has done to the settings that the cluster needs. */
import { basename, join } from "node:path";
import type { Ability } from "@quorate/consensus";
import { includeLine, leaderConfFile } from "../settings.ts";
import type { Facts, Failure } from "./probe.ts";

type Line = { readonly file: string | null; readonly name: string | null; readonly value: string | null };

export type Configuration = {
  /** The lines are in PostgreSQL's order, so the last one of a name counts. */
  readonly lines: readonly Line[];
  readonly value: (name: string) => string | undefined;
  /** These are the configuration files that the sidecar doesn't write. */
  readonly foreignFiles: readonly string[];
  readonly startedMs: number;
  readonly slots: number;
  readonly hbaFile: string;
};

/** A line without a name is an error, or a removed setting that waits for a restart. */
const configurationSql = `select extract(epoch from pg_postmaster_start_time())::float8 * 1000 as "startedMs",
  (select count(*)::int from pg_replication_slots) as slots,
  (select coalesce(json_agg(json_build_object('file', sourcefile, 'name', lower(name), 'value', setting) order by seqno), '[]')
   from pg_file_settings where name is not null or error !~ 'without restarting') as lines`;

const isOwn = (file: string): boolean => ["quorate.conf", leaderConfFile].includes(basename(file));

export const isOn = (value: string | undefined): boolean => /^(on|t|tru?e?|y|yes?|1)$/i.test(value ?? "");

export async function readConfiguration({ sql, watch, paths }: Facts): Promise<Configuration> {
  const [row] = await sql<Pick<Configuration, "lines" | "startedMs" | "slots">>(configurationSql);
  if (row === undefined) {
    throw new Error("Postgres says nothing about its settings");
  }
  const usual = ["postgresql.conf", "postgresql.auto.conf"].map((name) => join(paths.data, name));
  const named = row.lines.flatMap(({ file }) => (file === null || isOwn(file) ? [] : [file]));
  const foreignFiles = [...new Set([...usual, ...named])];
  foreignFiles.forEach(watch);
  const value = (name: string) => row.lines.findLast((line) => line.name === name)?.value ?? undefined;
  return { ...row, foreignFiles, value, hbaFile: join(paths.data, "pg_hba.conf") };
}

type Harm = {
  readonly name: string;
  readonly holds: (value: string, configuration: Configuration) => boolean;
  readonly so: string;
  readonly stops: readonly Ability[];
};

const hidesDamage = {
  holds: isOn,
  so: "damaged pages give wrong answers instead of being repaired",
  stops: [],
};

/** The settings that can't be on the command line, because an operator may need them, or because they change. */
const harms: readonly Harm[] = [
  { name: "default_transaction_read_only", holds: isOn, so: "writes fail while it leads", stops: ["lead"] },
  {
    name: "max_replication_slots",
    holds: (value, { slots }) => Number(value) < Math.max(slots, 1),
    so: "its slots won't fit at the next start",
    stops: ["lead"],
  },
  { name: "primary_conninfo", holds: () => true, so: "it can't copy the leader's slots", stops: [] },
  {
    name: "hba_file",
    holds: (value, { hbaFile }) => value !== hbaFile,
    so: "somebody expects rules to hold that the node ignores",
    stops: [],
  },
  { name: "zero_damaged_pages", ...hidesDamage },
  { name: "ignore_checksum_failure", ...hidesDamage },
];

export async function settings({ once, status: { node } }: Facts): Promise<Failure | null> {
  const configuration = await once(readConfiguration);
  const { lines } = configuration;
  // After an error PostgreSQL reads no further, and loads nothing. The check next_start names it.
  if (lines.some(({ name }) => name === null)) {
    return null;
  }
  if (!lines.some(({ file }) => basename(file ?? "") === "quorate.conf")) {
    return {
      reason: "postgresql.conf doesn't include quorate.conf, so a reload drops the cluster's settings",
      mend: `Keep the last line ${includeLine} in that file. "quorate node restart ${node}" puts it back.`,
    };
  }
  for (const { name, holds, so, stops } of harms) {
    const { file, value } = lines.findLast((line) => line.name === name) ?? {};
    if (typeof file === "string" && !isOwn(file) && holds(value ?? "", configuration)) {
      return {
        // The value is left out, because it may hold a password.
        reason: `${basename(file)} sets ${name}, so ${so}`,
        mend: `As the superuser on ${node}: remove that line, then SELECT pg_reload_conf();`,
        stops,
      };
    }
  }
  return null;
}

/** The cluster's own sessions ignore these, so no login of a check would fail. */
const sessionLibrariesSql = `select split_part(c, '=', 1) as name, substr(c, strpos(c, '=') + 1) as value
  from pg_db_role_setting s left join pg_roles r on r.oid = setrole left join pg_database d on d.oid = setdatabase,
    unnest(setconfig) c
  where c ~ '^(session|local)_preload_libraries=' and d.datname is distinct from 'postgres'
    and coalesce(r.rolname, '') !~ '^(postgres$|quorate_)'
  group by 1, 2`;

/** The values of the settings that make users' sessions load libraries. */
export async function readSessionLibraries(facts: Facts): Promise<{ name: string; value: string }[]> {
  const { value } = await facts.once(readConfiguration);
  const ofFiles = ["session_preload_libraries", "local_preload_libraries"].map((name) => ({
    name,
    value: value(name) ?? "",
  }));
  return [...ofFiles, ...(await facts.sql<{ name: string; value: string }>(sessionLibrariesSql))];
}
