/** quorate import */

import { hostPort } from "@quorate/common";
import type { Deployment } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { beginWorkflow, type StartOptions } from "../workflows/records.ts";
import { watchUntilFollowing } from "../workflows/verbs.ts";
import { examine, isBlocked, type SourceOptions } from "./check.ts";

export type ImportOptions = SourceOptions & StartOptions & { readonly name?: string };

export async function startImport(cluster: Deployment, url: string, options: ImportOptions) {
  const { spec, report } = await examine(cluster, url, options);
  const { source, database } = spec;
  if (isBlocked(report)) {
    throw cliErrors.error("refused", "nothing was changed: fix what blocks the import, and try again");
  }
  const { name = `import-${database.replace(/[^\w.-]/g, "_")}` } = options;
  if (options.dryRun === true) {
    const steps = [
      `make the roles, the database ${database} and its schema here`,
      "make a schema, a publication and a replication slot on the old server",
      "copy the rows, and follow their changes",
      "make the indexes and constraints",
      "compare all rows of both sides",
      `follow until "quorate workflow switch ${name}"`,
    ];
    [`${name} would:`, ...steps.map((step, at) => `  ${at + 1}. ${step}`)].forEach(say);
    return { steps, ...report };
  }
  const summary = `${hostPort(source.host, source.port)}/${source.database} into ${database}${spec.oneWay ? ", one way" : ""}`;
  const call = "quorate.start_workflow($1, 'import', $2, $3)";
  const secret = await askLeader(cluster, "sealImport", spec.secret);
  await beginWorkflow(cluster, options, call, name, summary, JSON.stringify({ ...spec, secret }));
  return await watchUntilFollowing(cluster, name, options);
}
