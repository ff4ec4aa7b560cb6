/** quorate import check. The leader does the checking, because it is the one that must reach the old server. */

import { hostPort } from "@quorate/common";
import { type ImportReport, type ImportSpec, importSpecSchema } from "@quorate/config/import-spec.ts";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import type { Deployment } from "../deployment/deployment.ts";
import { clientAddresses } from "../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../deployment/observe.ts";
import { bad } from "../error-codes.ts";
import { commandsToAdd } from "../extensions/sources.ts";
import { counted, say } from "../report.ts";
import { sayFindings } from "./findings.ts";
import { parseSources } from "./url.ts";

export type SourceOptions = {
  readonly database?: string;
  readonly passwordFile?: string;
  readonly oneWay?: boolean;
  readonly excludeSchema?: readonly string[];
  readonly excludeTable?: readonly string[];
  readonly excludeExtension?: readonly string[];
};

const checkTimeoutMs = 300_000;

function specOf(
  cluster: Deployment,
  { source, secret }: Pick<ImportSpec, "source" | "secret">,
  options: SourceOptions,
): ImportSpec {
  const { provider, file } = cluster;
  const inFleet = provider.sharesHosts;
  const { database = inFleet ? file.app.database : source.database, oneWay } = options;
  if (inFleet && database !== file.app.database) {
    throw bad("in a fleet, --tenant names the database: leave out --database");
  }
  provider.checkImportSource?.(source);
  const { excludeSchema: schemas, excludeTable: tables, excludeExtension: extensions } = options;
  const spec = importSpecSchema.safeParse({
    source,
    secret,
    database,
    address: clientAddresses(cluster),
    oneWay,
    ...(inFleet && { inFleet }),
    ...((schemas ?? tables ?? extensions) && { leftOut: { schemas, tables, extensions } }),
  });
  if (!spec.success) {
    throw bad(z.prettifyError(spec.error));
  }
  return spec.data;
}

export const isBlocked = ({ findings }: ImportReport): boolean =>
  findings.some(({ level }) => level === "blocks");

type Examined = { readonly spec: ImportSpec; readonly report: ImportReport };

/** Of several hosts, the first one that answers and is no standby counts. */
async function findPrimary(cluster: Deployment, url: string, options: SourceOptions): Promise<Examined> {
  const specs = parseSources(url, options.passwordFile, process.env).map((each) =>
    specOf(cluster, each, options),
  );
  const leader = grpcAddress(await leaderNode(cluster));
  const tried: Examined[] = [];
  for (const spec of specs) {
    const report = await manage(leader, "checkImport", spec, checkTimeoutMs);
    if (report.source !== null && !report.findings.some(({ topic }) => topic === "standby")) {
      return { spec, report };
    }
    tried.push({ spec, report });
  }
  return (tried.find(({ report }) => report.source !== null) ?? tried[0]) as Examined;
}

/** Says what it finds. */
export async function examine(cluster: Deployment, url: string, options: SourceOptions): Promise<Examined> {
  const { spec, report: found } = await findPrimary(cluster, url, options);
  const findings = found.findings.map((each) => ({
    ...each,
    mend: [...each.mend, ...commandsToAdd(each.extensions ?? [])],
  }));
  const report = { ...found, findings };
  const { host, port, database } = spec.source;
  if (report.source !== null) {
    const { version, tables, size } = report.source;
    say(`${hostPort(host, port)}/${database}: PostgreSQL ${version}, ${counted(tables, "table")}, ${size}`);
  }
  sayFindings(report.findings);
  return { spec, report };
}

export async function check(cluster: Deployment, url: string, options: SourceOptions) {
  const { report } = await examine(cluster, url, options);
  const ok = !isBlocked(report);
  say(ok ? "Nothing blocks the import." : "Fix what blocks the import, and check again.");
  return { ok, ...report };
}
