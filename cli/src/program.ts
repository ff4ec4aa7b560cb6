/** The commands of `quorate`, their options and their help; what they do is in the table of control/. */

import { codeOf, messageOf } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { absolutePolicy } from "@quorate/config/policy-module.ts";
import { defaultNodes, defaultZones } from "@quorate/control/deployment/places.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import {
  defaultBasePort,
  defaultPolicy,
  parseBasePort,
  parseNodeCount,
  parseRegions,
  parseShardCount,
  parseZones,
} from "@quorate/control/providers/local/plan.ts";
import { Argument, type Command, Option } from "commander";
import { addDeclared } from "./commands/declared.ts";
import { addExtensions } from "./commands/extensions.ts";
import { addFleet } from "./commands/fleet.ts";
import { addRest, addTracing } from "./commands/gateways.ts";
import { addShortHelp, groupByTask } from "./commands/help.ts";
import { addHistory } from "./commands/history.ts";
import { addJobs } from "./commands/jobs.ts";
import { addLeadership } from "./commands/leadership.ts";
import { addLeave } from "./commands/leave.ts";
import { addLive } from "./commands/live.ts";
import { addLogins } from "./commands/logins.ts";
import { addLogs, addSupportBundle } from "./commands/logs.ts";
import { addMachines } from "./commands/machines.ts";
import { addOperations } from "./commands/operations.ts";
import {
  acceptLossOption,
  clusterCommand,
  jsonOption,
  localCommand,
  localeOption,
  parseMajor,
  parseResourceManagerId,
  parseSetting,
  positiveInteger,
  releaseArchiveOption,
  resourceManagerOption,
  waitOption,
} from "./commands/options.ts";
import { addQueries } from "./commands/queries.ts";
import { addRegions } from "./commands/regions.ts";
import { actionFor, run } from "./commands/run.ts";
import { addShards } from "./commands/shards.ts";
import { addWeb } from "./commands/web.ts";
import { addImport, addWorkflows } from "./commands/workflows.ts";
import { addStatus, type Exit, rootCommand } from "./root.ts";

export type { Exit };

export function buildProgram(exit: Exit): Command {
  const program = rootCommand();
  addStartAndStop(program);
  addMonitoring(program, exit);
  addQueries(program);
  addLive(program, exit);
  addConnections(program, exit);
  addHistory(program);
  addLeaderChanges(program);
  addNodes(program);
  addExplanations(program);
  addOperations(program);
  addDeclared(program, exit);
  addExtensions(program);
  addRegions(program);
  addRestore(program);
  addBackups(program);
  addLogins(program);
  addRest(program);
  addTracing(program);
  addShards(program, exit);
  addImport(program, exit);
  addWorkflows(program, exit);
  addLeave(program);
  addWeb(program);
  addJobs(program);
  addFleet(program, exit);
  groupByTask(program);
  addShortHelp(program);
  return program;
}

function addStartAndStop(program: Command): void {
  program
    .command("prepare")
    .description(
      "build or download the programs that this release needs on this machine, without starting anything",
    )
    .addOption(
      new Option(
        "--major <number>",
        `the major version of PostgreSQL (default: those that this machine has built before, or else ${defaultMajor})`,
      ).argParser(parseMajor),
    )
    .addOption(releaseArchiveOption())
    .addOption(jsonOption())
    .addHelpText("after", "\nExample:\n  $ quorate prepare")
    .action(actionFor("prepare"));
  localCommand(
    program,
    "up",
    "start a local cluster, and create it first if its directory has none",
    "quorate up --nodes 3 --zones a,b,c --detach",
  )
    .addOption(
      new Option("--nodes <count>", `the number of nodes (default: ${defaultNodes})`).argParser(
        parseNodeCount,
      ),
    )
    .addOption(
      new Option(
        "--shards <count>",
        "the number of shards, each with --nodes nodes (new clusters only; with --as-machines, use shard add instead)",
      )
        .argParser(parseShardCount)
        .conflicts(["gateway", "asMachines"]),
    )
    .addOption(
      new Option(
        "--zones <names>",
        `the zones, which are assigned to the nodes in turn (default: ${defaultZones.join(",")})`,
      ).argParser(parseZones),
    )
    .option(
      "--regions <names>",
      "distribute the nodes over these regions (default: three nodes in each)",
      parseRegions,
    )
    .addOption(
      new Option(
        "--policy <policy>",
        `the durability policy: a name, name:option=value, or the path of a module (default: ${defaultPolicy})`,
      ).argParser((text) => absolutePolicy(text, process.cwd())),
    )
    .addOption(
      new Option(
        "--base-port <port>",
        `the first port that the cluster uses (default: ${defaultBasePort})`,
      ).argParser(parseBasePort),
    )
    .addOption(
      new Option(
        "--set <name=value>",
        "a PostgreSQL setting for every node (repeatable; new clusters only)",
      ).argParser(parseSetting),
    )
    .option(
      "--backup <place>",
      "where to store backups: s3://…, gs://…, azure://…, or a .json file with backup settings (new clusters only)",
    )
    .option(
      "--major <version>",
      `the major version of PostgreSQL (new clusters only; default: ${defaultMajor})`,
      parseMajor,
    )
    .addOption(resourceManagerOption().argParser(parseResourceManagerId))
    .addOption(localeOption("new clusters only; default: C.UTF-8"))
    .option("--no-backup", "don't make backups or archive WAL (new clusters only)")
    .option("--no-gateway", "don't run a gateway (new clusters only)")
    .addOption(
      new Option(
        "--as-machines",
        "use the production layout, with TLS certificates and a gateway on each node (new clusters only)",
      ).conflicts("gateway"),
    )
    .option("--detach", "return when the cluster is up, and keep it running in the background")
    .addOption(releaseArchiveOption())
    .addOption(jsonOption())
    .action(actionFor("up"));
  localCommand(program, "down", "stop a local cluster", "quorate down --purge")
    .option("--purge", "also delete all of its data, including backups in its directory")
    .addOption(jsonOption())
    .action(actionFor("down"));
}

function addMonitoring(program: Command, exit: Exit): void {
  addStatus(program, exit);
  addLogs(program);
  addSupportBundle(program);
}

function addExplanations(program: Command): void {
  clusterCommand(
    program,
    "explain",
    "show what each orchestrator has decided to do at the moment, and why",
    "quorate explain",
  )
    .option("--table", "list all failure situations that orchestrators recognize, with the decision for each")
    .option("--json", "print the result as a JSON array")
    .action(async ({ table, ...options }) => {
      const { printDecisions, printSituations } = await import("./format/decisions.ts");
      await (table === true
        ? run("explain --table", options, printSituations)
        : run("explain", options, printDecisions));
    });
  const policy = program
    .command("policy")
    .description(
      "list, explain or change the durability policy, which says how many nodes must store a commit",
    )
    .addHelpText("after", "\nExample:\n  $ quorate policy explain any-n:n=2 --nodes 5");
  clusterCommand(policy, "list", "list the built-in durability policies", "quorate policy list")
    .option("--json", "print the result as a JSON array")
    .action(async (options) => {
      await run("policy list", options, (await import("./format/decisions.ts")).printPolicies);
    });
  clusterCommand(
    policy,
    "explain",
    "show which failures a policy survives, and which combinations of lost nodes stop writes",
    "quorate policy explain two-zones --nodes 5 --zones a,b,c",
  )
    .argument(
      "[policy]",
      "the name of a policy, or the path of a module (default: the cluster's current ruleset)",
      (text) => absolutePolicy(text, process.cwd()),
    )
    .addOption(new Option("--nodes <count>", "the number of nodes to assume").argParser(parseNodeCount))
    .addOption(
      new Option("--zones <names>", "the zones to assume, which are assigned to the nodes in turn").argParser(
        parseZones,
      ),
    )
    .option(
      "--cohort <nodes>",
      "the nodes to assume, each as id=zone or id=region/zone, such as n1=eu/a,n2=eu/b,n3=us/c",
    )
    .option("--json", "print the result as a JSON object")
    .action(actionFor("policy explain", "policy"));
}

const roleOption = (): Option =>
  new Option("--role <role>", "connect directly to PostgreSQL on a node with this role").choices([
    "leader",
    "follower",
  ]);

function addConnections(program: Command, exit: Exit): void {
  clusterCommand(
    program,
    "url",
    "print the connection string for applications",
    "quorate url --role follower",
  )
    .addOption(roleOption())
    .option("--node <id>", "connect directly to PostgreSQL on this node, whatever its role")
    .option("--all", "list all nodes in one connection string, so that libpq finds the leader itself")
    .addOption(
      new Option(
        "--all-gateways",
        "list the gateway of every node, so that the string still works when a node is lost (the default except in a local cluster)",
      ).conflicts(["role", "node", "all", "shard"]),
    )
    .addOption(
      new Option(
        "--haproxy",
        "print a complete configuration for HAProxy in front of the gateways instead",
      ).conflicts(["role", "node", "all", "allGateways", "shard"]),
    )
    .addOption(jsonOption())
    .action(async (options) => {
      await run("url", options, (result) => console.log("url" in result ? result.url : result.haproxy));
    });
  clusterCommand(
    program,
    "psql",
    "run psql, by default on the leader",
    "quorate psql -- -c 'select pg_is_in_recovery()'",
  )
    .addOption(roleOption())
    .option("--node <id>", "connect directly to PostgreSQL on this node, whatever its role")
    .option(
      "--superuser",
      "connect as the superuser postgres, who can create roles, databases and extensions",
    )
    .argument("[arguments...]", "arguments for psql, which must come after all of these options")
    .allowUnknownOption()
    .passThroughOptions()
    .action(async (args: string[], options) => exit((await run("psql", { ...options, args })).exitCode));
}

/** With and without the word `leader`: in a hurry one thinks of the action first, and otherwise of the thing. */
function addLeaderChanges(program: Command): void {
  const leader = program
    .command("leader")
    .description("change the leader, set the preferred leader, or pause automatic failover")
    .addHelpText("after", "\nExample:\n  $ quorate leader switchover --to n2");
  addSwitchoverAndFailover(program, "quorate");
  addSwitchoverAndFailover(leader, "quorate leader");
  addLeadership(leader);
}

function addSwitchoverAndFailover(parent: Command, words: string): void {
  clusterCommand(
    parent,
    "switchover",
    "make another node the leader in a planned way, while the gateways hold requests",
    `${words} switchover --to n2`,
  )
    .option("--to <id>", "the new leader (default: the best candidate)")
    .addOption(waitOption())
    .option("--force", "switch over even if the new leader fails a health check, or its replay lags")
    .option("--accept-loss", "switch over although that empties unlogged tables, or loses a logical slot")
    .option("--dry-run", "show the steps, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("switchover"));
  clusterCommand(
    parent,
    "failover",
    "make another node the leader immediately, without waiting for the current leader",
    `${words} failover --to n3`,
  )
    .option("--to <id>", "the new leader (default: the best candidate)")
    .option("--dry-run", "show the steps, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("failover"));
}

const nodeActions = [
  ["stop", "shut down PostgreSQL on a node, and keep it stopped until you start it again"],
  ["start", "start PostgreSQL on a node where it was stopped"],
  ["restart", "restart PostgreSQL on a node, after a switchover if that node is the leader"],
  ["kill", "kill PostgreSQL on a node with SIGKILL, to test a crash"],
] as const;

function addNodes(program: Command): void {
  const node = program
    .command("node")
    .description("create, run, add, remove, stop and start nodes")
    .addHelpText("after", "\nExample:\n  $ quorate node restart n2");
  addMachines(node);
  for (const [action, summary] of nodeActions) {
    const command = clusterCommand(node, action, summary, `quorate node ${action} n2`)
      .addArgument(new Argument("<id>", "the name of the node"))
      .addOption(jsonOption())
      .action(actionFor(`node ${action}`, "id"));
    if (action === "stop" || action === "restart") {
      command.addOption(acceptLossOption());
    }
    if (action === "stop") {
      command.option("--force", "stop it even if the cluster can't accept writes without this node");
    }
  }
}

const repositoryOption = (): Option =>
  new Option("--repository <which>", "which backup repository to use (default: first)").choices([
    "first",
    "second",
  ]);

function addRestore(program: Command): void {
  clusterCommand(
    program,
    "restore",
    "point-in-time recovery: restore one table or database into this cluster under a new name, or all data into a new cluster",
    'quorate restore --to-time "2026-11-21 13:05:31" --database shop --table orders',
  )
    .argument("[target]", 'the word "latest", to restore everything that is in the WAL archive')
    .addOption(
      new Option("--table <name>", "restore only this table, written as in SQL").conflicts("fromBackup"),
    )
    .addOption(
      new Option(
        "--database <name>",
        "restore only this database, or take --table from it (default there: the cluster's first database)",
      ).conflicts("fromBackup"),
    )
    .option("--into <directory>", "the directory of the new cluster")
    .option(
      "--to-time <time>",
      'restore to this point in time: a timestamp (in UTC unless it has a time zone), or a phrase such as "2 hours ago"',
    )
    .option("--to-lsn <lsn>", "restore up to this WAL position")
    .option(
      "--to-name <name>",
      "restore up to this restore point, which pg_create_restore_point() has created",
    )
    .option("--backup-set <label>", "start from this backup instead of the newest suitable one")
    .option(
      "--timeline <number>",
      "follow the WAL history that contains this timeline, if a recovery has left several histories",
      positiveInteger,
    )
    .option(
      "--name <name>",
      "the name of the new table, database or cluster (default: the old name, followed by _restored or for a cluster -restored)",
    )
    .addOption(
      new Option(
        "--nodes <count>",
        "the number of nodes (default: as in this cluster, or 3 with --from-backup)",
      ).argParser(parseNodeCount),
    )
    .addOption(
      new Option(
        "--base-port <port>",
        "the first port of the new cluster (default: 100 above this cluster's)",
      ).argParser(parseBasePort),
    )
    .option(
      "--from-backup <file>",
      'restore a lost cluster, or from a former repository, with the saved output of "quorate secret backup"',
    )
    .addOption(repositoryOption())
    .option("--check", "check the restored data with amcheck")
    .option("--dry-run", "show which backup and which WAL would be used, and change nothing")
    .option("--json", "print the result as a JSON object")
    .action(async (word: string | undefined, { set: _, ...options }) => {
      const whole = options.fromBackup === undefined ? "restore" : "restore --from-backup";
      const name = (options.table ?? options.database) === undefined ? whole : "restore --database";
      await run(name, { ...options, word }).catch((error: unknown) => {
        const advice =
          'If the cluster is lost, add --from-backup FILE with the saved output of "quorate secret backup" (docs/backup.md)';
        throw name === "restore" && codeOf(error) === "no_cluster"
          ? cliErrors.error("no_cluster", `${messageOf(error)}. ${advice}`)
          : error;
      });
    });
}

function addBackups(program: Command): void {
  const backup = program
    .command("backup")
    .description("list, create, verify and configure backups (scheduled backups run automatically)")
    .addHelpText("after", "\nExample:\n  $ quorate backup list");
  clusterCommand(backup, "list", "list the backups in the repository", "quorate backup list --json")
    .addOption(repositoryOption())
    .option("--json", "print the result as a JSON array")
    .action(async (options) => {
      await run("backup list", options, (await import("./format/backups.ts")).printList);
    });
  clusterCommand(
    backup,
    "now",
    "make a backup now, from a follower if possible",
    "quorate backup now --type full",
  )
    .addOption(
      new Option("--type <type>", "a full, differential or incremental backup (default: incr)").choices([
        "full",
        "diff",
        "incr",
      ]),
    )
    .addOption(repositoryOption())
    .option("--json", "print the result as a JSON object")
    .action(async (options) => {
      await run("backup now", options, (made) => ("message" in made ? console.log(made.message) : undefined));
    });
  clusterCommand(
    backup,
    "set",
    "enable backups, move them to another repository, or change their settings",
    "quorate backup set s3://bucket/path",
  )
    .argument(
      "[place]",
      "where to store backups: s3://…, gs://…, azure://…, a directory that all machines share, or a .json file with the settings to change (default: finish an interrupted change)",
    )
    .option(
      "--second",
      'configure the second repository instead of the first, or remove it with the place "none"',
    )
    .option("--dry-run", "check that the repository can be read, show the steps, and change nothing")
    .option("--json", "print the result as a JSON object")
    .addOption(acceptLossOption())
    .action(async (place: string | undefined, options) => {
      await run("backup set", { ...options, place });
    });
  clusterCommand(
    backup,
    "verify",
    "verify the checksums of all files in the repository",
    "quorate backup verify",
  )
    .addOption(repositoryOption())
    .option("--json", "print the result as a JSON object")
    .action(async (options) => {
      await run("backup verify", options, ({ message }) => console.log(message));
    });
  clusterCommand(
    backup,
    "config",
    "print a pgbackrest.conf with the backups' keys, with which pgBackRest and stock PostgreSQL restore them",
    "(umask 077; set -C; quorate backup config > pgbackrest.conf)",
  )
    .option("--from-backup <file>", 'use the saved output of "quorate secret backup" instead of the cluster')
    .addOption(repositoryOption())
    .option("--json", "print the result as a JSON object")
    .action(async (options) => {
      const name = options.fromBackup === undefined ? "backup config" : "backup config --from-backup";
      await run(name, options, ({ text }) => console.log(text));
    });
}
