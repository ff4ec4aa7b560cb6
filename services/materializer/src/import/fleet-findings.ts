/** A fleet's databases share their hosts. So an import brings in nothing that reaches beyond its own database. Pure. */
import type { OldFacts } from "./facts.ts";
import { about, blocks, type Maybe, warns } from "./finding.ts";

/** Connections to other servers, the host's files, and languages that run as its user. */
const reachesOut =
  /^(dblink|\w*_fdw|wrappers|adminpack|pg_cron|pg_net|http|\w*pl(perl|python3?|tcl)u|plr|plsh)$/;

export function ofFleet({
  extensions,
  cFunctions,
}: Pick<OldFacts["lists"], "extensions" | "cFunctions">): Maybe[] {
  return [
    warns(
      "fleet",
      "A fleet's gateway never connects to the old server. It admits this database's clients from the switch on.",
      "Give them the new connection string right after the switch.",
    ),
    about(
      blocks,
      "fleet_extensions",
      extensions.filter((name) => reachesOut.test(name)),
      "These extensions would reach the fleet's host, or other servers",
      (name) => `--exclude-extension ${name}`,
    ),
    about(blocks, "fleet_functions", cFunctions, "These functions in C would run on the fleet's host", [
      "Drop them, or leave out their schema with --exclude-schema.",
    ]),
  ];
}
