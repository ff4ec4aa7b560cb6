/** A restore or branch has the gateways' settings and the public names that its original had at that moment. */
import { readFile } from "node:fs/promises";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { codeOf } from "@quorate/common";
import { linesOfFile } from "@quorate/config/access-lines.ts";
import { type ClusterRecord, clusterRecordSchema, recordTable } from "@quorate/config/cluster-record.ts";
import { onlyOwnMachine, settingsForNew } from "@quorate/config/gateway-section.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { poolerSettingsSchema } from "@quorate/config/pooler-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessFile, accessOfHba, hbaOfAccess } from "@quorate/config/stock-hba.ts";
import { warn } from "../report.ts";

export type CopiedSection = Pick<ClusterRecord, "gateway" | "names">;

export async function recordOfCopy(client: ReplayClient): Promise<ClusterRecord | undefined> {
  const [table] = await client.query(`select to_regclass('${recordTable}') as name`);
  const [row] = table?.["name"] === null ? [] : await client.query(`select record from ${recordTable}`);
  return row && clusterRecordSchema.parse(row["record"]);
}

/** The record of release 0.4 has no rules, but a file in its data has. Earlier backups lack that, too. */
export async function copyGatewaySection(client: ReplayClient, into: SidecarConfig): Promise<CopiedSection> {
  const record = await recordOfCopy(client);
  const { names, certificate, onMachines } = record ?? {};
  const gateway = record && (record.gateway ?? onMachines) && settingsForNew(record);
  if (gateway?.["access"] === onlyOwnMachine) {
    warn(
      `The original's machines had different access rules, so each gateway admits only clients on its own machine. Set your rules with "quorate cluster set gateway.access=…".`,
    );
  }
  if (certificate !== undefined) {
    warn(
      `The copy can't open the key of the company's certificate: run "quorate cluster set certificate=FILE" for it.`,
    );
  }
  const file = path.join(nodePaths(into.dir).dataNew, accessFile);
  const text = gateway ? undefined : await readFile(file, "utf8").catch(ifAbsent);
  // The original may have needed TLS, while the copy has none.
  const defaults = [true, false].map((needsTls) => hbaOfAccess(undefined, needsTls).join());
  const isDefault = text === undefined || defaults.includes(linesOfFile(text).join());
  const access = isDefault ? undefined : accessOfHba(text);
  if (access === undefined || poolerSettingsSchema.safeParse({ access }).success) {
    return { gateway: access === undefined ? gateway : { access }, names };
  }
  warn(
    `The backup's access rules are ambiguous or too many, so each gateway admits only clients on its own machine. Set your rules with "quorate cluster set gateway.access=…". The old ones are:\n${text?.trimEnd()}`,
  );
  return { gateway: { access: onlyOwnMachine }, names };
}

const ifAbsent = (error: unknown): Promise<undefined> =>
  codeOf(error) === "ENOENT" ? Promise.resolve(undefined) : Promise.reject(error);
