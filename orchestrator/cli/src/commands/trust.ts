/** The verbs for the day on which a key is stolen, or most machines are lost. */

import type { Command } from "commander";
import { group, jsonOption, verb } from "./parts.ts";
import { runs } from "./run.ts";

export function addTrust(program: Command, certs: Command): void {
  verb(
    certs,
    "rotate",
    "replace the authority; the old one is trusted until --retire",
    "quorate certs rotate",
  )
    .option("--retire", "the second step: refuse the old authority's certificates")
    .addOption(jsonOption())
    .action(runs("certs rotate"));
  verb(certs, "revoke", "refuse all present certificates of a name", "quorate certs revoke alice")
    .argument("<name>", "an operator, or a removed node")
    .addOption(jsonOption())
    .action(runs("certs revoke", "name"));
  verb(
    group(program, "cluster", "the whole cluster", "quorate cluster recover"),
    "recover",
    "go on without a quorum, when too many machines are gone for good",
    "quorate cluster recover --dry-run",
  )
    .option("--accept-loss", "don't ask")
    .option("--dry-run", "only show what may be lost")
    .addOption(jsonOption())
    .action(runs("cluster recover"));
}
