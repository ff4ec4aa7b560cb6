/** The verbs of `quorate`, their options and their help; what they do is in the table of control/. */

import { defaultMajor } from "@quorate/config/majors.ts";
import { defaultNodes, defaultZones } from "@quorate/control/deployment/places.ts";
import {
  defaultBasePort,
  defaultPolicy,
  parseBasePort,
  parseNodeCount,
  parseRegions,
  parseShardCount,
  parseZones,
} from "@quorate/control/providers/local/plan.ts";
import { absolutePolicy } from "@quorate/orchestrator/policy-module.ts";
import { Argument, type Command, Option } from "commander";
import { addFleet } from "./commands/fleet.ts";
import { addRest, addTracing } from "./commands/gateways.ts";
import { groupByJob } from "./commands/help.ts";
import { addJobs } from "./commands/jobs.ts";
import { addLeadership } from "./commands/leadership.ts";
import { addLogins } from "./commands/logins.ts";
import { addMachines } from "./commands/machines.ts";
import { addOperations } from "./commands/operations.ts";
import {
  jsonOption,
  localeOption,
  localVerb,
  parseMajor,
  parseResourceManagerId,
  positiveInteger,
  resourceManagerOption,
  setting,
  verb,
  waitOption,
} from "./commands/parts.ts";
import { addRegions } from "./commands/regions.ts";
import { run, runs } from "./commands/run.ts";
import { addShards } from "./commands/shards.ts";
import { addWeb } from "./commands/web.ts";
import { addImport, addWorkflows } from "./commands/workflows.ts";
import { addStatus, type Exit, rootCommand } from "./root.ts";

export type { Exit };

export function buildProgram(exit: Exit): Command {
  const program = rootCommand();
  addRunning(program);
  addLooking(program, exit);
  addConnecting(program, exit);
  addLeading(program);
  addNodes(program);
  addExplaining(program);
  addOperations(program);
  addRegions(program);
  addBackups(program);
  addLogins(program);
  addRest(program);
  addTracing(program);
  addShards(program, exit);
  addImport(program, exit);
  addWorkflows(program, exit);
  addWeb(program);
  addJobs(program);
  addFleet(program, exit);
  groupByJob(program);
  return program;
}

function addRunning(program: Command): void {
  program
    .command("prepare")
    .description("build or fetch what this release needs on this machine; start nothing")
    .addOption(
      new Option("--major <number>", `of PostgreSQL (default: ${defaultMajor})`).argParser(parseMajor),
    )
    .addOption(jsonOption())
    .addHelpText("after", "\nExample:\n  $ quorate prepare")
    .action(runs("prepare"));
  localVerb(
    program,
    "up",
    "start a local cluster; create it if the directory has none",
    "quorate up --nodes 3 --zones a,b,c --detach",
  )
    .addOption(
      new Option("--nodes <count>", `number of nodes (default: ${defaultNodes})`).argParser(parseNodeCount),
    )
    .addOption(
      new Option("--shards <count>", "this many shards, each with --nodes nodes (new cluster)")
        .argParser(parseShardCount)
        .conflicts(["gateway", "asMachines"]),
    )
    .addOption(
      new Option("--zones <names>", `zones, used in turn (default: ${defaultZones.join(",")})`).argParser(
        parseZones,
      ),
    )
    .option("--regions <names>", "share the nodes among these regions (default: three in each)", parseRegions)
    .addOption(
      new Option(
        "--policy <policy>",
        `durability policy: a name, name:option=value, or the path of a module (default: ${defaultPolicy})`,
      ).argParser((text) => absolutePolicy(text, process.cwd())),
    )
    .addOption(
      new Option("--base-port <port>", `the first port (default: ${defaultBasePort})`).argParser(
        parseBasePort,
      ),
    )
    .addOption(
      new Option(
        "--set <name=value>",
        "a Postgres setting for every node, repeatable (new cluster)",
      ).argParser(setting),
    )
    .option(
      "--backup <place>",
      "s3://…, gs://…, azure://…, or a .json file with backup settings (new cluster)",
    )
    .option(
      "--major <version>",
      `the major version of PostgreSQL (new cluster; default: ${defaultMajor})`,
      parseMajor,
    )
    .addOption(resourceManagerOption().argParser(parseResourceManagerId))
    .addOption(localeOption("new cluster; default: C.UTF-8"))
    .option("--no-backup", "without backups and WAL archive (new cluster)")
    .option("--no-gateway", "without a gateway (new cluster)")
    .addOption(
      new Option(
        "--as-machines",
        "make the nodes by init and join, with certificates (new cluster)",
      ).conflicts("gateway"),
    )
    .option("--detach", "return when the cluster is up, and keep it running in the background")
    .addOption(jsonOption())
    .action(runs("up"));
  localVerb(program, "down", "stop the cluster", "quorate down --purge")
    .option("--purge", "also remove all its data")
    .addOption(jsonOption())
    .action(runs("down"));
}

function addLooking(program: Command, exit: Exit): void {
  addStatus(program, exit);
  verb(
    program,
    "logs",
    "show the log of the whole cluster, or of one node, orchestrator or gateway",
    "quorate logs n1 --lines 50",
  )
    .argument(
      "[id]",
      "a node (n1), an orchestrator (o1) or a gateway (g1); default: all nodes and orchestrators, merged by time",
    )
    .addOption(new Option("-n, --lines <count>", "number of lines (default: 100)").argParser(positiveInteger))
    .option("-f, --follow", "keep running, and show new lines")
    .option("--postgres", "also show the log of Postgres (default for one node)")
    .option("--no-postgres", "without the log of Postgres")
    .option("--json", "for programs: one JSON object per line")
    .action(runs("logs", "id"));
}

function addExplaining(program: Command): void {
  verb(program, "explain", "show what each orchestrator decides now, and why", "quorate explain")
    .option("--table", "show all known situations, and the decision for each")
    .option("--json", "for programs: one JSON array")
    .action(async ({ table, ...options }) => {
      const { printOpinions, printSituations } = await import("./format/decisions.ts");
      await (table === true
        ? run("explain --table", options, printSituations)
        : run("explain", options, printOpinions));
    });
  const policy = program
    .command("policy")
    .description("list the durability policies, or explain what one survives")
    .addHelpText("after", "\nExample:\n  $ quorate policy explain any-n:n=2 --nodes 5");
  verb(policy, "list", "list the policies", "quorate policy list")
    .option("--json", "for programs: one JSON array")
    .action(async (options) => {
      await run("policy list", options, (await import("./format/decisions.ts")).printPolicies);
    });
  verb(
    policy,
    "explain",
    "show which failures a policy survives, and which sets of lost nodes stop writes",
    "quorate policy explain two-zones --nodes 5 --zones a,b,c",
  )
    .argument(
      "[policy]",
      "as for up --policy: a name or a module's path; default: the ruleset in force",
      (text) => absolutePolicy(text, process.cwd()),
    )
    .addOption(new Option("--nodes <count>", "number of nodes").argParser(parseNodeCount))
    .addOption(new Option("--zones <names>", "their zones, used in turn").argParser(parseZones))
    .option("--cohort <nodes>", "the nodes, as id=zone or id=region/zone: n1=eu/a,n2=eu/b,n3=us/c")
    .option("--json", "for programs: one JSON object")
    .action(runs("policy explain", "policy"));
}

const roleOption = (): Option =>
  new Option("--role <role>", "connect to a node in this role (default: leader)").choices([
    "leader",
    "follower",
  ]);

function addConnecting(program: Command, exit: Exit): void {
  verb(program, "url", "print a connection string", "quorate url --role follower")
    .addOption(roleOption())
    .option("--node <id>", "connect to this node, whatever its role")
    .option("--all", "all nodes in one string; libpq finds the leader by itself")
    .addOption(jsonOption())
    .action(async (options) => {
      await run("url", options, ({ url }) => console.log(url));
    });
  verb(program, "psql", "open psql on the leader", "quorate psql -- -c 'select pg_is_in_recovery()'")
    .addOption(roleOption())
    .option("--node <id>", "connect to this node, whatever its role")
    .option("--superuser", "as user postgres, who may make roles, databases and extensions")
    .argument("[arguments...]", "passed on to psql, after the options above")
    .allowUnknownOption()
    .passThroughOptions()
    .action(async (args: string[], options) => exit((await run("psql", { ...options, args })).exitCode));
}

/** With and without the word `leader`: in a hurry one thinks of the action first, and otherwise of the thing. */
function addLeading(program: Command): void {
  const leader = program
    .command("leader")
    .description("change the leader, say where it should be, or pause automatic failover")
    .addHelpText("after", "\nExample:\n  $ quorate leader switchover --to n2");
  addLeaderVerbs(program, "quorate");
  addLeaderVerbs(leader, "quorate leader");
  addLeadership(leader);
}

function addLeaderVerbs(parent: Command, words: string): void {
  verb(
    parent,
    "switchover",
    "hand the leadership to another node; the gateways hold requests meanwhile",
    `${words} switchover --to n2`,
  )
    .option("--to <id>", "the new leader (default: the best candidate)")
    .addOption(waitOption())
    .option("--force", "even if that node fails a check, or is behind in replay")
    .option("--dry-run", "only show the steps")
    .addOption(jsonOption())
    .action(runs("switchover"));
  verb(
    parent,
    "failover",
    "make another node the leader now, without asking the present one",
    `${words} failover --to n3`,
  )
    .option("--to <id>", "the new leader (default: the best candidate)")
    .option("--dry-run", "only show the steps")
    .addOption(jsonOption())
    .action(runs("failover"));
}

const nodeVerbs = [
  ["stop", "stop a node's Postgres cleanly; it stays down until you start it"],
  ["start", "start a stopped Postgres of a node"],
  ["restart", "restart a node's Postgres cleanly; a leader hands over first"],
  ["kill", "kill a node's Postgres with SIGKILL, to test a crash"],
] as const;

function addNodes(program: Command): void {
  const node = program
    .command("node")
    .description("make, run, add, remove, stop and start nodes")
    .addHelpText("after", "\nExample:\n  $ quorate node restart n2");
  addMachines(node);
  for (const [action, summary] of nodeVerbs) {
    const command = verb(node, action, summary, `quorate node ${action} n2`)
      .addArgument(new Argument("<id>", "the node"))
      .addOption(jsonOption())
      .action(runs(`node ${action}`, "id"));
    if (action === "stop") {
      command.option("--force", "even if the cluster can't write without this node");
    }
  }
}

const repositoryOption = (): Option =>
  new Option("--repository <which>", "default: first").choices(["first", "second"]);

function addBackups(program: Command): void {
  verb(
    program,
    "restore",
    "make a new cluster from this cluster's backups; this cluster isn't changed",
    'quorate restore --to-time "2026-11-21 13:05:31" --into /srv/restored',
  )
    .argument("[target]", 'the word "latest": everything that is in the archive')
    .option("--into <directory>", "directory of the new cluster")
    .option("--to-time <time>", 'restore to this moment (UTC, with a zone, or like "2 hours ago")')
    .option("--to-lsn <lsn>", "restore up to this position of the log")
    .option("--to-name <name>", "restore up to this restore point (pg_create_restore_point)")
    .option("--backup-set <label>", "use this backup instead of the newest possible one")
    .addOption(new Option("--set <label>", "an older name of --backup-set").conflicts("backupSet").hideHelp())
    .hook("preAction", (restore) => {
      restore.setOptionValue("backupSet", restore.opts()["backupSet"] ?? restore.opts()["set"]);
    })
    .option(
      "--timeline <number>",
      "follow the history that has this timeline, if a recovery has left several",
      positiveInteger,
    )
    .option("--name <cluster>", "name of the new cluster (default: <this one>-restored)")
    .addOption(
      new Option(
        "--nodes <count>",
        "number of nodes (default: as in this cluster; 3 with --from-backup)",
      ).argParser(parseNodeCount),
    )
    .addOption(
      new Option("--base-port <port>", "the first port (default: 100 above this cluster's)").argParser(
        parseBasePort,
      ),
    )
    .option(
      "--from-backup <file>",
      'restore a lost cluster, or a former repository, by its "quorate secret backup"',
    )
    .addOption(repositoryOption())
    .option("--check", "check the result with amcheck")
    .option("--dry-run", "only show which backup and which WAL would be used")
    .option("--json", "for programs: one JSON object")
    .action(async (word: string | undefined, { set: _, ...options }) => {
      await run(options.fromBackup === undefined ? "restore" : "restore --from-backup", { ...options, word });
    });
  const backup = program
    .command("backup")
    .description("list, make, verify, add or move backups; scheduled ones need no command")
    .addHelpText("after", "\nExample:\n  $ quorate backup list");
  verb(backup, "list", "list the backups in the repository", "quorate backup list --json")
    .addOption(repositoryOption())
    .option("--json", "for programs: a JSON array")
    .action(async (options) => {
      await run("backup list", options, (await import("./format/backups.ts")).printList);
    });
  verb(backup, "now", "make a backup now, from a follower", "quorate backup now --type full")
    .addOption(new Option("--type <type>", "default: incr").choices(["full", "diff", "incr"]))
    .addOption(repositoryOption())
    .option("--json", "for programs: one JSON object")
    .action(async (options) => {
      await run("backup now", options, (made) => ("message" in made ? console.log(made.message) : undefined));
    });
  verb(
    backup,
    "set",
    "add backups, move them, or change their settings",
    "quorate backup set s3://bucket/path",
  )
    .argument(
      "[place]",
      "s3://…, gs://…, azure://…, a directory that all machines share, or a .json file with the fields to change (default: finish an interrupted change)",
    )
    .option("--second", 'the place is for a second repository; "none" removes that')
    .option("--dry-run", "only try to read the repository, and show the steps")
    .option("--json", "for programs: one JSON object")
    .action(async (place: string | undefined, options) => {
      await run("backup set", { ...options, place });
    });
  verb(backup, "verify", "check all checksums in the repository", "quorate backup verify")
    .addOption(repositoryOption())
    .option("--json", "for programs: one JSON object")
    .action(async (options) => {
      await run("backup verify", options, ({ message }) => console.log(message));
    });
}
