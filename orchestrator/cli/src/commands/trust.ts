/** The verbs for the day on which a key is stolen, or most machines are lost. */

import { findCluster, findWhole } from "@quorate/control/deployment/target.ts";
import type { Command } from "commander";
import { group, jsonOption, verb } from "./parts.ts";

const verbs = () => import("@quorate/control/access/authority.ts");

export function addTrust(program: Command, certs: Command): void {
  verb(
    certs,
    "rotate",
    "replace the authority; the old one is trusted until --retire",
    "quorate certs rotate",
  )
    .option("--retire", "the second step: refuse the old authority's certificates")
    .addOption(jsonOption())
    .action(async (options) => (await verbs()).rotate(await findWhole(options), options));
  verb(certs, "revoke", "refuse all present certificates of a name", "quorate certs revoke alice")
    .argument("<name>", "an operator, or a removed node")
    .addOption(jsonOption())
    .action(async (name: string, options) => (await verbs()).revoke(await findWhole(options), name));
  verb(
    group(program, "cluster", "the whole cluster", "quorate cluster recover"),
    "recover",
    "go on without a quorum, when too many machines are gone for good",
    "quorate cluster recover --dry-run",
  )
    .option("--accept-loss", "don't ask")
    .option("--dry-run", "only show what may be lost")
    .addOption(jsonOption())
    .action(async (options) =>
      (await import("@quorate/control/nodes/recover.ts")).recover(await findCluster(options), options),
    );
}
