/** The commands of a fleet. */

import { codeOf, messageOf } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import type { Input, Name, Result } from "@quorate/fleet/operations.ts";
import { type Command, InvalidArgumentError } from "commander";
import type { Terminal } from "../format/terminal.ts";
import { idleSeconds } from "./cluster.ts";
import {
  acceptLossOption,
  commandGroup,
  jsonOption,
  localCommand,
  parseHostNames,
  parseMajor,
  parseSetting,
  positiveInteger,
} from "./options.ts";
import { type Formatter, runAndPrint, run as runOnCluster, withArguments } from "./run.ts";

const collect = (text: string, before: string[] = []): string[] => [...before, text];
const dir =
  "the fleet's directory (default: $QUORATE_FLEET, /etc/quorate/fleet, or a directory in your home)";

function run<Of extends Name>(
  name: Of,
  options: Input<Of> & { dir?: string; json?: boolean },
  format?: Formatter<Result<Of>>,
): Promise<Result<Of>> {
  const { dir, json, ...input } = options;
  const fleet = dir === undefined ? {} : { dir };
  const work = async (terminal: Terminal): Promise<Result<Of>> =>
    (await (
      await import("@quorate/fleet/operations.ts")
    ).perform(name, fleet, input as Input<Of>, terminal)) as Result<Of>;
  return runAndPrint({ json }, work, format);
}

function actionFor<Of extends Name>(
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

const withFleetOptions = (command: Command): Command =>
  command
    .option(
      "--host <name=address/zone>",
      "a machine of the fleet (repeatable; default: three hosts on this machine)",
      collect,
    )
    .option("--base-port <port>", "the first port of a new host (default: 7000)", positiveInteger)
    .option("--slots <count>", "the maximum number of nodes on a new host (default: 300)", positiveInteger)
    .option(
      "--names <names>",
      "the host names by which clients reach the gateways (*.DOMAIN enables routing by SNI)",
      parseHostNames,
    )
    .option(
      "--backup <place>",
      "where to store backups: s3://…, gs://…, azure://…, a directory that all machines share, or a .json file with backup settings",
    )
    .option("--no-backup", "don't make backups")
    .option(
      "--major <version>",
      `the major version of PostgreSQL for new databases (default in a new fleet: ${defaultMajor})`,
      parseMajor,
    )
    .option(
      "--import-from <servers>",
      "allow imports only from these servers: host names, *.DOMAIN or networks",
    );

const withDatabaseOptions = (command: Command, nodes: number | string): Command =>
  command
    .option("--nodes <count>", `the number of nodes (default: ${nodes})`, positiveInteger)
    .option(
      "--idle <time>",
      'suspend the database when it has been idle for this long, or "never" (default: 5m)',
      idleTime,
    )
    .option("--set <name=value>", "a PostgreSQL setting (repeatable)", parseSetting);

const fleetCommand = (fleet: Command, name: string, summary: string, example = ""): Command =>
  localCommand(fleet, name, summary, `quorate fleet ${name}${example}`, dir).addOption(jsonOption());

/** The commands that act on the whole fleet or on its machines. */
function addHostCommands(fleet: Command): void {
  const subcommand = fleetCommand.bind(undefined, fleet);

  withFleetOptions(subcommand("up", "create or start a fleet, and renew its certificates")).action(
    actionFor("fleet up"),
  );
  subcommand("down", "stop a local fleet").action(actionFor("fleet down"));
  withFleetOptions(
    subcommand("init", "create a configuration directory for each new machine", " --host h4=10.0.1.8/a"),
  ).action(actionFor("fleet init"));
  commandGroup(
    fleet,
    "run",
    "run this machine's part of a fleet, in the foreground",
    "quorate fleet run /var/lib/quorate/host",
  )
    .argument("<directory>", 'the directory that "quorate fleet init" has created for this machine')
    .option("--json", "has no effect, because the log is always in JSON")
    .action(async (directory: string) => {
      await runAndPrint({}, async () => void (await import("@quorate/fleet/hosts.ts")).runHost(directory));
    });
  subcommand("hosts", "list the machines of the fleet").action(actionFor("fleet hosts"));
  for (const [name, summary] of [
    ["drain", "move all nodes of a host to other hosts, even if that host is down"],
    ["remove", "drain a host, and remove it from the fleet"],
  ] as const) {
    subcommand(name, summary, " h2")
      .argument("<host>", "the name of the host")
      .action(actionFor(`fleet ${name}`, "host"));
  }
  subcommand(
    "tend",
    "run periodic maintenance: renew certificates, replace used spare databases, and finish interrupted work",
  ).action(actionFor("fleet tend"));
  subcommand(
    "backup",
    "enable backups for all databases, or move them to another repository",
    " s3://bucket/path",
  )
    .argument(
      "<place>",
      "where to store backups: s3://…, gs://…, azure://…, a directory that all machines share, or a .json file with backup settings",
    )
    .option(
      "--second",
      'configure the second repository instead of the first, or remove it with the place "none"',
    )
    .action(actionFor("fleet backup", "place"));
  subcommand("upgrade", "upgrade to the installed release, one host and one database at a time")
    .argument(
      "[database...]",
      'with --major: the databases to upgrade, or "fleet" for the fleet\'s own cluster',
    )
    .option(
      "--major <version>",
      "upgrade PostgreSQL to this major version with pg_upgrade instead, which STOPS each named database in turn",
      parseMajor,
    )
    .option("--without-backup", "with --major: upgrade even without a backup to go back to")
    .addOption(acceptLossOption())
    .option("--dry-run", "run the checks, and change nothing")
    .action(async (names: string[], options) => {
      if (options.major === undefined && (names.length > 0 || options.withoutBackup === true)) {
        throw bad(
          "an upgrade to a new release applies to the whole fleet: names of databases and --without-backup need --major",
        );
      }
      await (options.major === undefined
        ? run("fleet upgrade", options)
        : run("fleet upgrade --major", { ...options, names }));
    });
}

function addDatabaseCommands(fleet: Command, exit: (code: number) => void): void {
  const subcommand = fleetCommand.bind(undefined, fleet);
  const named = (name: string, summary: string, example = ""): Command =>
    subcommand(name, summary, ` shop${example}`).argument("<database>", "the name of the database");
  const major = [
    "--major <version>",
    "the major version of PostgreSQL (default: that of the fleet)",
    parseMajor,
  ] as const;
  const template = ["--template <database>", "start as a copy of this database"] as const;

  named("restore", 'restore a dropped database, or with the name "fleet" the fleet\'s own cluster')
    .argument("[name]", "the name of the restored database (default: its old name)")
    .option(
      "--at <moment>",
      'restore to this point in time, written as for "quorate branch" (default: when it was dropped)',
    )
    .option("--nodes <count>", "the number of nodes (default: as before)", positiveInteger)
    .option("--yes", "confirm that the fleet's own cluster is to be replaced")
    .action(actionFor("fleet restore", "from", "name"));
  withDatabaseOptions(named("create", "create a database, which runs as a cluster of its own"), 3)
    .option(...template)
    .option(...major)
    .action(actionFor("fleet create", "name"));
  withDatabaseOptions(
    subcommand(
      "spares",
      'keep spare databases ready, so that "quorate fleet create" doesn\'t have to wait for a new one',
      " 5",
    ),
    3,
  )
    .argument("<count>", "the number of spare databases to keep with these options", count)
    .option(...template)
    .option(...major)
    .action(actionFor("fleet spares", "count"));
  subcommand("list", "list the databases")
    .option("--dropped", "list the dropped databases instead")
    .action(async ({ dropped, ...options }) => {
      await run(dropped === true ? "fleet list --dropped" : "fleet list", options);
    });
  named("show", "show a database's nodes").action(async (name: string, options) => {
    const { formatPicture } = await import("@quorate/control/status/cluster-status.ts");
    await run("fleet show", { ...options, name }, (picture) => console.log(formatPicture(picture)));
  });
  named("url", "print a database's connection string")
    .option("--all", "list all gateways in the string, so that libpq uses the first one that answers")
    .action(async (name: string, options) => {
      await run("fleet url", { ...options, name }, ({ url }) => console.log(url));
    });
  localCommand(
    fleet,
    "psql",
    "run psql in a database as its superuser",
    "quorate fleet psql shop -- -c 'select 1'",
    dir,
  )
    .argument("<database>", "the name of the database")
    .argument("[arguments...]", "arguments for psql, which must come after --")
    .action(async (name: string, args: string[], options) =>
      exit((await run("fleet psql", { ...options, name, args })).exitCode),
    );
  named("limit", "set a database's limits at each gateway", " --clients 50")
    .option("--clients <count>", "the maximum number of client connections", count)
    .option("--servers <count>", "the maximum number of connections to the database's nodes", count)
    .option(
      "--weight <count>",
      "the database's share of a busy gateway's time, relative to other databases",
      count,
    )
    .option("--reset", "reset the limits that you don't specify to their defaults")
    .action(actionFor("fleet limit", "name"));
  named("suspend", "stop a database's servers until a client connects").action(
    actionFor("fleet suspend", "name"),
  );
  named("resume", "resume a suspended database").action(actionFor("fleet resume", "name"));
  named("drop", "drop a database, whose data is then kept for a week", " --yes")
    .option("--yes", "confirm the command")
    .action(actionFor("fleet drop", "name"));
  named("purge", "permanently delete the data of a dropped database", " --yes")
    .option("--yes", "confirm the command")
    .action(actionFor("fleet purge", "name"));
}

export function addFleet(program: Command, exit: (code: number) => void): void {
  const fleet = commandGroup(
    program,
    "fleet",
    "run many small databases on shared machines",
    "quorate fleet up",
  );
  addHostCommands(fleet);
  addDatabaseCommands(fleet, exit);
  addBranch(program);
}

/** `--at` is a moment here, so a node's address is `--from`. */
function addBranch(program: Command): void {
  withDatabaseOptions(
    localCommand(
      program,
      "branch",
      "copy a cluster or a fleet's database, as it is now or as it was at an earlier time",
      "quorate branch --into /srv/try --at yesterday",
      "the directory of the local cluster or of the fleet (default: the same as for their other commands)",
    ),
    "in a fleet as many as the original has, otherwise 1",
  )
    .argument("[database]", "in a fleet: the database to copy")
    .argument("[name]", "in a fleet: the name of the copy (default: DATABASE-branch)")
    .option(
      "--at <moment>",
      'restore the copy from the backups, to a time such as yesterday, "2 hours ago" or "2026-11-21 13:05" (UTC)',
    )
    .option("--into <directory>", "outside a fleet: create the copy on this machine, in this new directory")
    .option(
      "--base-port <port>",
      "with --into: the first port of the copy (default: a free one)",
      positiveInteger,
    )
    .option(
      "--from <address>",
      'with --into: the address of any node of the original cluster (default: $QUORATE_AT, or see "quorate context")',
    )
    .option("--cert <file>", "with --into: your operator certificate (default: $QUORATE_CERT)")
    .addOption(jsonOption())
    .action(async (database: string | undefined, name: string | undefined, options) => {
      const { into, basePort, from, cert, idle, set, at, ...common } = options;
      const misplaced = database === undefined ? (idle ?? set) : (into ?? basePort ?? from ?? cert);
      if (misplaced !== undefined || (database ?? into) === undefined) {
        throw bad(
          "name a fleet's database (optionally with --idle and --set), or copy another cluster with --into DIR (optionally with --base-port, --from and --cert)",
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
