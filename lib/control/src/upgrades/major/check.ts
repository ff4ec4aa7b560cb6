/** Before an upgrade to another major version: every node must have its programs, and the extensions that are in use. */

import path from "node:path";
import { bundlesIn } from "@quorate/config/bundles/list.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { compareSqlVersions, ownExtensions } from "@quorate/config/sql-versions.ts";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { type Deployment, programsOf } from "../../deployment/deployment.ts";
import { askLeader as askSidecar, grpcAddress, leaderNode } from "../../deployment/observe.ts";
import { withSocketOf } from "../../deployment/superuser.ts";
import { cliErrors } from "../../error-codes.ts";
import { bundlesForMajor, type NextBundles } from "../../extensions/next-major.ts";
import { say } from "../../report.ts";
import { securityWarning, securityWarnings } from "../../status/postgres-security.ts";
import { askHome, askLeader } from "../../workflows/records.ts";
import { findStaleVectors } from "./text-search.ts";

export type MajorOptions = { readonly major: number; readonly binDir?: string; readonly dryRun?: boolean };

/** By node. */
export type Programs = ReadonlyMap<string, ReplyOf<"findPostgres">>;

/** An extension has a version, a library has none. `by`: a database or a setting. */
export type Need = { readonly name: string; readonly version: string | null; readonly by: string };

const databaseNeedsSql = `
  select extname as name, extversion as version, 'the database ' || current_database() as by from pg_extension
  where not (extname = 'pg_stat_statements' and oid < 16384)
  union select probin, null, 'the database ' || current_database() from pg_proc p
  where probin is not null and oid >= 16384
    and not exists (select from pg_depend where (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))`;

const settingNeedsSql = `
  select distinct btrim(library, ' "') as name, null as version, setting as by
  from (select name, setting from pg_file_settings
    union select split_part(each, '=', 1), split_part(each, '=', 2) from pg_db_role_setting, unnest(setconfig) each
  ) s (setting, value), string_to_table(value, ',') library
  where setting ~ '^(shared|session)_preload_libraries$' and btrim(library, ' "') <> ''`;

/** Pure. */
export function judgeNeeds(needs: readonly Need[], programs: Programs, major: number): Finding[] {
  return needs.flatMap(({ name, version, by }): Finding[] => {
    const library = name.replace(/^\$libdir\/|\.so$/g, "");
    const lacking = [...programs]
      .filter(([, has]) => (version === null ? !has.libraries.includes(library) : !has.extensions[name]))
      .map(([id]) => id);
    const offered = [...new Set([...programs.values()].map(({ extensions }) => extensions[name]))];
    const mend = ["Install the same version on every node (docs/extensions.md), or stop using it."];
    const uses = `The ${version === null ? `library ${library}` : `extension ${name}`} of ${by}`;
    if (lacking.length > 0) {
      const text = `${uses} is missing in PostgreSQL ${major} on ${lacking.join(", ")}.`;
      return [{ level: "blocks", topic: "extensions", text, mend }];
    }
    if (version !== null && offered.length > 1) {
      const text = `${uses} differs between the nodes in PostgreSQL ${major}: ${offered.join(", ")}.`;
      return [{ level: "blocks", topic: "extensions", text, mend }];
    }
    const text = `${uses} has version ${version}. PostgreSQL ${major} brings ${offered[0]}.`;
    // The new leader updates our own, but nothing takes them back.
    if (version !== null && ownExtensions.includes(name)) {
      return compareSqlVersions(version, offered[0] ?? "") > 0
        ? [{ level: "blocks", topic: "extensions", text, mend: ["Use the programs of the newer release."] }]
        : [];
    }
    return version === null || offered[0] === version
      ? []
      : [{ level: "warns", topic: "extension versions", text, mend: [] }];
  });
}

/** Pure. `to`: of each node. Minor versions differ in whether they know column versions, and only the leader's is asked. */
export function judgeVersions(to: readonly string[]): Finding[] {
  if (new Set(to).size > 1) {
    const text = `The new PostgreSQL differs between the nodes: ${to.join(", ")}.`;
    return [{ level: "blocks", topic: "versions", text, mend: ["Install the same version on every node."] }];
  }
  return [];
}

/** Pure. */
export function judgeSecurity(from: string, to: readonly string[]): Finding[] {
  const mend =
    securityWarning(from) === undefined ? [`Until then you can stay on ${from}, which has them.`] : [];
  return securityWarnings(to).map((text) => ({ level: "warns", topic: "security", text, mend }));
}

/** Says them, and throws if one blocks. */
export function heed(findings: readonly Finding[]): void {
  for (const { level, text, mend } of findings) {
    [`${level.padEnd(7)} ${text}`, ...mend.map((line) => `          ${line}`)].forEach(say);
  }
  const blocks = findings.filter(({ level }) => level === "blocks").map(({ text }) => text);
  if (blocks.length > 0) {
    throw cliErrors.error("refused", "nothing was changed: fix what blocks the upgrade, and try again", {
      details: { blocks },
    });
  }
}

/** A machine knows where its package has them. For a local cluster they are found or built here. */
export async function findPrograms(cluster: Deployment, options: MajorOptions): Promise<Programs> {
  const { major } = options;
  const given = options.binDir ?? (await programsOf(cluster).binDirFor(major));
  const request = { major, binDir: given && path.resolve(given) };
  const asked = cluster.file.nodes.map(
    async (node) => [node.id, await manage(grpcAddress(node), "findPostgres", request)] as const,
  );
  return new Map(await Promise.all(asked));
}

/** Pure. Each node will have these bundles beside its programs. */
export function withBundleContents(programs: Programs, contents: NextBundles["contents"]): Programs {
  const modules = contents.flatMap((each) => each.modules);
  const versions = contents.flatMap((each) =>
    each.extensions.map(({ name, version }) => [name, version ?? "?"]),
  );
  return new Map(
    [...programs].map(([id, has]) => [
      id,
      {
        ...has,
        libraries: [...has.libraries, ...modules],
        extensions: { ...has.extensions, ...Object.fromEntries(versions) },
      },
    ]),
  );
}

async function nextBundles(cluster: Deployment, { major, binDir }: MajorOptions): Promise<NextBundles> {
  if (bundlesIn((await askSidecar(cluster, "record", {})).settings).length === 0) {
    return { bundles: [], contents: [], findings: [] };
  }
  const localBinDir = binDir === undefined ? await programsOf(cluster).binDirFor(major) : undefined;
  return bundlesForMajor(cluster, {
    major,
    localBinDir,
    binDir: binDir ? path.resolve(binDir) : localBinDir,
  });
}

/**
 * It changes nothing that the cluster uses. `from`: the version that the leader runs. `databases`: all that take
 * connections. `bundles`: those for the new version, whose files the nodes have now.
 */
export async function checkMajor(cluster: Deployment, options: MajorOptions) {
  const [{ from = "", databases = [] } = {}] = await askLeader<{ from?: string; databases?: string[] }>(
    cluster,
    `select split_part(current_setting('server_version'), ' ', 1) as from,
       array(select datname::text from pg_database where datallowconn and datconnlimit <> -2 order by 1) as databases`,
  );
  const programs = await findPrograms(cluster, options);
  const needs = await askLeader<Need>(cluster, settingNeedsSql);
  const staleVectors: Finding[] = [];
  const leader = await leaderNode(cluster);
  for (const database of databases) {
    needs.push(...(await askHome<Need>(cluster, database, databaseNeedsSql)));
    if (from.startsWith("17.")) {
      staleVectors.push(...(await withSocketOf(leader, (server) => findStaleVectors(server, database))));
    }
  }
  const versions = [...programs.values()].map(({ version }) => version);
  const { bundles, contents, findings: ofBundles } = await nextBundles(cluster, options);
  const findings = [
    ...ofBundles,
    // What a missing bundle provides would be reported a second time, with the wrong advice.
    ...(ofBundles.some(({ level }) => level === "blocks")
      ? []
      : judgeNeeds(needs, withBundleContents(programs, contents), options.major)),
    ...judgeVersions(versions),
    ...staleVectors,
    ...judgeSecurity(from, versions),
  ];
  return { from, databases, programs, bundles, findings };
}
