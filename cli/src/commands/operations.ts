/** The commands that change a running cluster: nodes that come and go, its policy, its settings, its restarts. */

import { absolutePolicy } from "@quorate/config/policy-module.ts";
import { Argument, type Command, Option } from "commander";
import { addSuspendAndResume, addUpgrade } from "./cluster.ts";
import { seconds } from "./leadership.ts";
import { addAccess, addRevocationAndRecovery } from "./machines.ts";
import {
  acceptLossOption,
  clusterCommand,
  commandGroup,
  jsonOption,
  localCommand,
  noRestartOption,
  parseHostNames,
  parseSetting,
  positiveInteger,
  waitOption,
} from "./options.ts";
import { actionFor, run } from "./run.ts";

function withDryRun(command: Command): Command {
  return command.option("--dry-run", "show the steps, and change nothing").addOption(jsonOption());
}

const policyModuleOption = (): Option =>
  new Option(
    "--policy <module>",
    'the path of your own policy module (only for clusters that "quorate node init" has created)',
  ).argParser((text) => absolutePolicy(text, process.cwd()));

export function addOperations(program: Command): void {
  addEvents(program);
  addCertificates(program);
  const node = commandGroup(program, "node", "add, remove, restart nodes", "quorate node add --zone b");
  addNodeOperations(node);
  addDataDirectoryCommands(node);
  addClusterOperations(
    commandGroup(
      program,
      "cluster",
      "configure, restart, upgrade, suspend or recover the whole cluster",
      "quorate cluster restart --dry-run",
    ),
  );
  withDryRun(
    clusterCommand(
      commandGroup(program, "policy", "durability policies", "quorate policy list"),
      "set",
      "change the durability policy of a running cluster, without downtime",
      "quorate policy set any-n:n=3 --dry-run",
    ).argument(
      "<policy>",
      'a name from "quorate policy list", name:option=value, or the path of a module',
      (text) => absolutePolicy(text, process.cwd()),
    ),
  )
    .addOption(acceptLossOption())
    .action(actionFor("policy set", "policy"));
}

function addCertificates(program: Command): void {
  const certs = commandGroup(
    program,
    "certs",
    "manage the TLS certificates that the cluster's own certificate authority issues",
    "quorate certs init",
  );
  const days = (): Option =>
    new Option("--days <count>", "how long the certificates are valid (default: 365)").argParser(
      positiveInteger,
    );
  const names = (): Option =>
    new Option(
      "--gateway-names <names>",
      "the host names and addresses by which clients reach the gateway, for its certificate",
    ).argParser(parseHostNames);
  addAccess(program, certs);
  addRevocationAndRecovery(program, certs);
  localCommand(
    certs,
    "init",
    "create a certificate authority and certificates for a stopped local cluster",
    "quorate certs init",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(actionFor("certs init"));
  clusterCommand(
    certs,
    "renew",
    "renew the certificates, which running processes then use without a restart",
    "quorate certs renew",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(actionFor("certs renew"));
}

export function addEvents(program: Command): void {
  clusterCommand(
    program,
    "events",
    "show the audit trail: who has changed what, and what the cluster has decided and why",
    "quorate events --lines 20",
  )
    .argument("[id]", "the id of one event, to show it with all inputs of its decision")
    .addOption(
      new Option("-n, --lines <count>", "the number of events to show (default: 50)").argParser(
        positiveInteger,
      ),
    )
    .option(
      "--json",
      "print the events, including routine repairs, as a JSON array, or one event as a JSON object",
    )
    .action(async (id: string | undefined, options) => {
      await run(
        "events",
        { ...options, id, withoutRoutine: !options.json },
        (await import("../format/decisions.ts")).printEvents,
      );
    });
}

function addNodeOperations(node: Command): void {
  withDryRun(
    clusterCommand(
      node,
      "add",
      "add a node to a local cluster, or print the command with which a new machine joins",
      "quorate node add --zone b",
    ),
  )
    .option("--id <id>", "the node's name (default: the next unused one)")
    .option("--zone <zone>", "the node's zone (default in a local cluster: the zone with the fewest nodes)")
    .option("--region <region>", "the node's region (default: the region of the first node)")
    .option("--observer", "make the node an observer: a read replica that never counts towards the quorum")
    .option(
      "--delay <time>",
      "with --observer: replay WAL with this delay, such as 1h; a delayed observer serves no reads",
      seconds,
    )
    .action(actionFor("node add"));
  clusterCommand(node, "delay", "change the replay delay of an observer", "quorate node delay n4 1h")
    .addArgument(new Argument("<id>", "the name of the observer"))
    .argument("<time>", "the delay, such as 20m or 1h, or 0 for none (maximum: 24d)", seconds)
    .addOption(jsonOption())
    .action(actionFor("node delay", "id", "seconds"));
  withDryRun(
    clusterCommand(
      node,
      "remove",
      "remove a node from the cluster, after a switchover if that node is the leader",
      "quorate node remove n3",
    ),
  )
    .addArgument(new Argument("<id>", "the name of the node"))
    .addOption(policyModuleOption())
    .option("--purge", "also delete the node's data")
    .addOption(acceptLossOption())
    .action(actionFor("node remove", "id"));
  withDryRun(
    clusterCommand(
      node,
      "replace",
      "rebuild a node's data from a fresh copy, or replace its machine if that is down",
      "quorate node replace n3",
    ),
  )
    .addArgument(new Argument("<id>", "the name of the node"))
    .addOption(acceptLossOption())
    .action(actionFor("node replace", "id"));
}

function addDataDirectoryCommands(node: Command): void {
  clusterCommand(
    node,
    "lives",
    "show each node's data directory, whether it counts towards the quorum, and any old data that was put aside",
    "quorate node lives",
  )
    .addOption(jsonOption())
    .action(actionFor("node lives"));
  const namedCommand = (name: string, summary: string): Command =>
    withDryRun(clusterCommand(node, name, summary, `quorate node ${name} n2 --dry-run`)).addArgument(
      new Argument("<id>", "the name of the node"),
    );
  namedCommand(
    "accept",
    "let a node's current data count towards the quorum, if the cluster can't continue without it",
  ).action(actionFor("node accept", "id"));
  namedCommand("put-back", "switch a node back to the oldest data directory that it has put aside").action(
    actionFor("node put-back", "id"),
  );
  namedCommand("clear", "delete the data directories that a node has put aside").action(
    actionFor("node clear", "id"),
  );
}

function addClusterOperations(cluster: Command): void {
  clusterCommand(
    cluster,
    "settings",
    "list the PostgreSQL settings, and where each value comes from",
    "quorate cluster settings",
  )
    .option("--sources", "with --json: include each node's values and their sources")
    .addOption(jsonOption())
    .action(actionFor("cluster settings"));
  addSuspendAndResume(cluster);
  addUpgrade(cluster);
  withDryRun(
    clusterCommand(
      cluster,
      "restart",
      "restart PostgreSQL one node at a time, the leader last and after a switchover",
      "quorate cluster restart --dry-run",
    ),
  )
    .argument("[ids...]", "the nodes to restart (default: all)")
    .addOption(waitOption())
    .addOption(acceptLossOption())
    .action(actionFor("cluster restart", "ids"));
  withDryRun(
    clusterCommand(
      cluster,
      "set",
      "change settings of PostgreSQL or of the gateways on every node, with a rolling restart if they need one",
      "quorate cluster set work_mem=16MB",
    ),
  )
    .argument(
      "[settings...]",
      "the settings, each written as name=value or --value name=value",
      parseSetting,
      {},
    )
    .addOption(
      new Option("--value <name=value>", "another way to give a setting (repeatable)")
        .argParser(parseSetting)
        .default({}, "")
        .hideHelp(),
    )
    .addOption(
      new Option("--unset <name>", "reset a setting to its default (repeatable)")
        .argParser((name: string, others: string[]) => [...others, name])
        .default([], ""),
    )
    .addOption(noRestartOption())
    .addOption(acceptLossOption())
    .action(async (given: Record<string, string>, { restart, ...options }) => {
      // A node of the previous release can continue the job only if it knows all of its input.
      await run("cluster set", {
        ...options,
        ...(!restart && { restart }),
        value: { ...options.value, ...given },
      });
    });
}
