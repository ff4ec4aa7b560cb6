/** The verbs of a fleet. */

import { codeOf, messageOf } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import type { Input, Name, Result } from "@quorate/fleet/operations.ts";
import { type Command, InvalidArgumentError } from "commander";
import type { Terminal } from "../format/terminal.ts";
import { idleSeconds } from "./cluster.ts";
import { group, hostNames, jsonOption, localVerb, parseMajor, positiveInteger, setting } from "./parts.ts";
import { type ForPeople, present, run as runOnCluster, withArguments } from "./run.ts";

const several = (text: string, before: string[] = []): string[] => [...before, text];
const dir = "the fleet's directory (default: $QUORATE_FLEET, /etc/quorate/fleet, or one per user)";

function run<Of extends Name>(
  name: Of,
  options: Input<Of> & { dir?: string; json?: boolean },
  forPeople?: ForPeople<Result<Of>>,
): Promise<Result<Of>> {
  const { dir, json, ...input } = options;
  const fleet = dir === undefined ? {} : { dir };
  const work = async (terminal: Terminal): Promise<Result<Of>> =>
    (await (
      await import("@quorate/fleet/operations.ts")
    ).perform(name, fleet, input as Input<Of>, terminal)) as Result<Of>;
  return present({ json }, work, forPeople);
}

function runs<Of extends Name>(
  name: Of,
  ...fields: (keyof Input<Of>)[]
): (...parsed: unknown[]) => Promise<void> {
  return async (...parsed) => {
    await run(name, withArguments(fields, parsed));
  };
}

function count(text: string): number {
  if (!/^\d{1,7}$/.test(text)) {
    throw new InvalidArgumentError("Use a whole number.");
  }
  return Number(text);
}

const idleTime = (text: string): number => (/^\d+$/.test(text) ? count(text) : idleSeconds(text));

const withPlan = (command: Command): Command =>
  command
    .option("--host <name=address/zone>", "a machine (repeatable; default: three hosts on this one)", several)
    .option("--base-port <port>", "the first port of a new host (default: 7000)", positiveInteger)
    .option("--slots <count>", "how many nodes a new host takes (default: 300)", positiveInteger)
    .option("--names <names>", "by which clients reach the gateways; *.DOMAIN switches SNI on", hostNames)
    .option(
      "--backup <place>",
      "s3://…, gs://…, azure://…, a directory that all machines share, or a .json file",
    )
    .option("--no-backup", "make no backups")
    .option("--import-from <servers>", "all that databases may be imported from: names, *.DOMAIN, networks");

const withRecipe = (command: Command, nodes: number): Command =>
  command
    .option("--nodes <count>", `how many nodes it has (default: ${nodes})`, positiveInteger)
    .option("--idle <time>", 'suspend it after this time without use, or "never" (default: 5m)', idleTime)
    .option("--set <name=value>", "a setting of PostgreSQL (repeatable)", setting);

export function addFleet(program: Command, exit: (code: number) => void): void {
  const fleet = group(program, "fleet", "run many small databases on shared machines", "quorate fleet up");
  const verb = (name: string, summary: string, example = ""): Command =>
    localVerb(fleet, name, summary, `quorate fleet ${name}${example}`, dir).addOption(jsonOption());
  const named = (name: string, summary: string, example = ""): Command =>
    verb(name, summary, ` shop${example}`).argument("<database>", "its name");
  const major = ["--major <version>", `of PostgreSQL (default: ${defaultMajor})`, parseMajor] as const;
  const template = ["--template <database>", "begin as a copy of this database"] as const;

  withPlan(verb("up", "make or start a fleet, and renew its certificates")).action(runs("fleet up"));
  verb("down", "stop a local fleet").action(runs("fleet down"));
  withPlan(verb("init", "write the directories of new machines", " --host h4=10.0.1.8/a")).action(
    runs("fleet init"),
  );
  group(
    fleet,
    "run",
    "run this machine's part of a fleet, in the foreground",
    "quorate fleet run /var/lib/quorate/host",
  )
    .argument("<directory>", 'the directory that "quorate fleet init" wrote for it')
    .option("--json", "for programs: its log is JSON lines in any case")
    .action(async (directory: string) => {
      await present({}, async () => void (await import("@quorate/fleet/hosts.ts")).runHost(directory));
    });
  verb("hosts", "list the machines").action(runs("fleet hosts"));
  for (const [name, summary] of [
    ["drain", "move all nodes of a host, dead or alive, to other hosts"],
    ["remove", "drain a host, and take it out of the fleet"],
  ] as const) {
    verb(name, summary, " h2")
      .argument("<host>", "its name")
      .action(runs(`fleet ${name}`, "host"));
  }
  verb("tend", "for a timer: renew certificates, refill spares, finish interrupted work").action(
    runs("fleet tend"),
  );
  verb("backup", "add backups to all databases, or move them", " s3://bucket/path")
    .argument("<place>", "s3://…, gs://…, azure://…, a directory that all machines share, or a .json file")
    .option("--second", 'the place is for a second repository; "none" removes that')
    .action(runs("fleet backup", "place"));
  verb("upgrade", "start the installed release, host by host and database by database")
    .argument("[database...]", 'with --major: those that get it; "fleet": its own cluster')
    .option("--major <version>", "instead: STOP these databases, one at a time, for pg_upgrade", parseMajor)
    .option("--without-backup", "with --major: although there would be no way back")
    .option("--dry-run", "only check it, and change nothing")
    .action(async (names: string[], options) => {
      if (options.major === undefined && (names.length > 0 || options.withoutBackup === true)) {
        throw bad("a release is for the whole fleet: databases and --without-backup need --major");
      }
      await (options.major === undefined
        ? run("fleet upgrade", options)
        : run("fleet upgrade --major", { ...options, names }));
    });
  named("restore", `bring a dropped database back; "fleet": the fleet's own cluster`)
    .argument("[name]", "its new name (default: the old one)")
    .option("--at <moment>", "as for branch (default: as it was dropped)")
    .option("--nodes <count>", "how many nodes it has (default: as before)", positiveInteger)
    .option("--yes", "really replace the fleet's own cluster")
    .action(runs("fleet restore", "from", "name"));
  withRecipe(named("create", "make a database, as a cluster of its own"), 3)
    .option(...template)
    .option(...major)
    .action(runs("fleet create", "name"));
  withRecipe(verb("spares", "make databases in advance, so that create takes no time", " 5"), 3)
    .argument("<count>", "how many there shall be with these options", count)
    .option(...template)
    .option(...major)
    .action(runs("fleet spares", "count"));
  verb("list", "list the databases")
    .option("--dropped", "those that were dropped")
    .action(async ({ dropped, ...options }) => {
      await run(dropped === true ? "fleet list --dropped" : "fleet list", options);
    });
  named("show", "show a database's nodes").action(async (name: string, options) => {
    const { formatPicture } = await import("@quorate/control/status/cluster-status.ts");
    await run("fleet show", { ...options, name }, (picture) => console.log(formatPicture(picture)));
  });
  named("url", "print a database's connection string")
    .option("--all", "with all gateways; libpq takes the first one that answers")
    .action(async (name: string, options) => {
      await run("fleet url", { ...options, name }, ({ url }) => console.log(url));
    });
  localVerb(
    fleet,
    "psql",
    "run psql in a database as its superuser",
    "quorate fleet psql shop -- -c 'select 1'",
    dir,
  )
    .argument("<database>", "its name")
    .argument("[arguments...]", "for psql, after --")
    .action(async (name: string, args: string[], options) =>
      exit((await run("fleet psql", { ...options, name, args })).exitCode),
    );
  named("limit", "set a database's limits at each gateway", " --clients 50")
    .option("--clients <count>", "connections of clients", count)
    .option("--servers <count>", "connections to its nodes", count)
    .option("--weight <count>", "its part of a busy gateway's time", count)
    .option("--reset", "give the other limits their defaults")
    .action(runs("fleet limit", "name"));
  named("suspend", "stop a database's servers until a client comes").action(runs("fleet suspend", "name"));
  named("resume", "wake a database").action(runs("fleet resume", "name"));
  named("drop", "stop a database for good; its data is kept for a week", " --yes")
    .option("--yes", "really")
    .action(runs("fleet drop", "name"));
  named("purge", "delete the data that is kept of a dropped database", " --yes")
    .option("--yes", "really")
    .action(runs("fleet purge", "name"));

  addBranch(program);
}

/** `--at` is a moment here, so a node's address is `--from`. */
function addBranch(program: Command): void {
  withRecipe(
    localVerb(
      program,
      "branch",
      "copy a cluster or a fleet's database, as it is or was",
      "quorate branch --into /srv/try --at yesterday",
      "the directory of the local cluster, or of the fleet (default: as for their other commands)",
    ),
    1,
  )
    .argument("[database]", "in a fleet: the original")
    .argument("[name]", "in a fleet: of the branch (default: DATABASE-branch)")
    .option("--at <moment>", 'from the backups: yesterday, "2 hours ago", or "2026-11-21 13:05" (UTC)')
    .option("--into <directory>", "outside a fleet: the branch runs on this machine, in this new directory")
    .option("--base-port <port>", "with --into: its first port (default: a free one)", positiveInteger)
    .option(
      "--from <address>",
      'with --into: any node of the original (default: $QUORATE_AT, or see "quorate context")',
    )
    .option("--cert <file>", "with --into: your operator's certificate (default: $QUORATE_CERT)")
    .addOption(jsonOption())
    .action(async (database: string | undefined, name: string | undefined, options) => {
      const { into, basePort, from, cert, idle, set, at, ...common } = options;
      const ofOther = database === undefined ? (idle ?? set) : (into ?? basePort ?? from ?? cert);
      if (ofOther !== undefined || (database ?? into) === undefined) {
        throw bad(
          "name a fleet's database, with --idle and --set if you like; or copy another cluster with --into DIR, and perhaps --base-port, --from and --cert",
        );
      }
      await (database === undefined
        ? runOnCluster("branch --into", { ...common, into, basePort, cert, at: from, moment: at })
        : run("branch", { ...common, from: database, name, idle, set, at }).catch((error: unknown) => {
            const advice = "To copy a cluster outside a fleet, write --into DIR in place of the name";
            throw codeOf(error) === "no_cluster"
              ? cliErrors.error("no_cluster", `${messageOf(error)}. ${advice}`)
              : error;
          }));
    });
}
