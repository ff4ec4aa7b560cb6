/** The verbs that change a running cluster: nodes that come and go, its policy, its settings, its restarts. */

import { absolutePolicy } from "@quorate/orchestrator/policy-module.ts";
import { Argument, type Command, Option } from "commander";
import { addSleep, addUpgrade } from "./cluster.ts";
import { seconds } from "./leadership.ts";
import { addAccess, addTrust } from "./machines.ts";
import {
  group,
  hostNames,
  jsonOption,
  localVerb,
  positiveInteger,
  setting,
  verb,
  waitOption,
} from "./parts.ts";
import { run, runs } from "./run.ts";

function planned(command: Command): Command {
  return command.option("--dry-run", "only show the steps, and change nothing").addOption(jsonOption());
}

const ownPolicy = (): Option =>
  new Option(
    "--policy <module>",
    "path of your own policy module (only for clusters made by node init)",
  ).argParser((text) => absolutePolicy(text, process.cwd()));

export function addOperations(program: Command): void {
  addEvents(program);
  addCertificates(program);
  const node = group(program, "node", "add, remove, restart nodes", "quorate node add --zone b");
  addNodeOperations(node);
  addLives(node);
  addClusterOperations(
    group(
      program,
      "cluster",
      "restart, configure or upgrade the whole cluster, node by node",
      "quorate cluster restart --dry-run",
    ),
  );
  planned(
    verb(
      group(program, "policy", "durability policies", "quorate policy list"),
      "set",
      "change the durability policy of the running cluster, without a pause",
      "quorate policy set any-n:n=3 --dry-run",
    ).argument("<policy>", "as for up --policy", (text) => absolutePolicy(text, process.cwd())),
  ).action(runs("policy set", "policy"));
}

function addCertificates(program: Command): void {
  const certs = group(program, "certs", "certificates of the cluster's own authority", "quorate certs init");
  const days = (): Option =>
    new Option("--days <count>", "how long they are valid (default: 365)").argParser(positiveInteger);
  const names = (): Option =>
    new Option(
      "--gateway-names <names>",
      "names and addresses by which clients reach the gateway, for its certificate",
    ).argParser(hostNames);
  addAccess(program, certs);
  addTrust(program, certs);
  localVerb(
    certs,
    "init",
    "make an authority, and a certificate for every part of the cluster (which must be stopped)",
    "quorate certs init",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(runs("certs init"));
  verb(
    certs,
    "renew",
    "make new certificates; running processes use them without a restart",
    "quorate certs renew",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(runs("certs renew"));
}

export function addEvents(program: Command): void {
  verb(
    program,
    "events",
    "show the audit trail: what was decided and done, by which program, and why",
    "quorate events --lines 20",
  )
    .argument("[id]", "show one event with all inputs of the decision")
    .addOption(new Option("-n, --lines <count>", "number of events (default: 50)").argParser(positiveInteger))
    .option("--json", "for programs: one JSON array, or one object with an id")
    .action(async (id: string | undefined, options) => {
      await run("events", { ...options, id }, (await import("../format/decisions.ts")).printEvents);
    });
}

function addNodeOperations(node: Command): void {
  planned(
    verb(
      node,
      "add",
      "add a node; for a cluster on machines, print the command for the new machine",
      "quorate node add --zone b",
    ),
  )
    .option("--id <id>", "its name (default: the next free one)")
    .option("--zone <zone>", "its zone (local default: the one with the fewest nodes)")
    .option("--region <region>", "its region (default: that of the first node)")
    .option("--observer", "it streams and answers reads, but never counts for commits")
    .option(
      "--delay <time>",
      "for an observer: it replays so much later, like 1h, and gets no reads",
      seconds,
    )
    .action(runs("node add"));
  verb(
    node,
    "delay",
    "change how much later an observer replays; 0 ends the delay",
    "quorate node delay n4 1h",
  )
    .addArgument(new Argument("<id>", "the observer"))
    .argument("<time>", "like 20m or 1h, at most 24d", seconds)
    .addOption(jsonOption())
    .action(runs("node delay", "id", "seconds"));
  planned(
    verb(
      node,
      "remove",
      "remove a node from the cluster; a leader hands over first",
      "quorate node remove n3",
    ),
  )
    .addArgument(new Argument("<id>", "the node"))
    .addOption(ownPolicy())
    .option("--purge", "also remove its data")
    .action(runs("node remove", "id"));
  planned(
    verb(
      node,
      "replace",
      "copy a node's data again; if its machine is dead, let another one take its place",
      "quorate node replace n3",
    ),
  )
    .addArgument(new Argument("<id>", "the node"))
    .action(runs("node replace", "id"));
}

function addLives(node: Command): void {
  verb(
    node,
    "lives",
    "show which data each node has, whether it counts, and what was put aside",
    "quorate node lives",
  )
    .addOption(jsonOption())
    .action(runs("node lives"));
  const about = (name: string, summary: string): Command =>
    planned(verb(node, name, summary, `quorate node ${name} n2 --dry-run`)).addArgument(
      new Argument("<id>", "the node"),
    );
  about("accept", "let a node's present data count, if the cluster can't continue without it").action(
    runs("node accept", "id"),
  );
  about("put-back", "restore the oldest data that a node has put aside").action(runs("node put-back", "id"));
  about("clear", "remove a node's data that was put aside").action(runs("node clear", "id"));
}

function addClusterOperations(cluster: Command): void {
  verb(
    cluster,
    "settings",
    "list the Postgres settings, and where each value comes from",
    "quorate cluster settings",
  )
    .option("--sources", "with --json: also each node's values and their sources")
    .addOption(jsonOption())
    .action(runs("cluster settings"));
  addSleep(cluster);
  addUpgrade(cluster);
  planned(
    verb(
      cluster,
      "restart",
      "restart Postgres node by node; the leader hands over, and restarts last",
      "quorate cluster restart --dry-run",
    ),
  )
    .argument("[ids...]", "only these nodes")
    .addOption(waitOption())
    .action(runs("cluster restart", "ids"));
  planned(
    verb(
      cluster,
      "set",
      "change Postgres settings on every node; restart node by node if that is needed",
      "quorate cluster set work_mem=16MB",
    ),
  )
    .argument("[settings...]", "name=value", setting, {})
    .addOption(new Option("--value <name=value>", "a setting, repeatable").argParser(setting).default({}, ""))
    .addOption(
      new Option("--unset <name>", "back to the default, repeatable")
        .argParser((name: string, others: string[]) => [...others, name])
        .default([], ""),
    )
    .action(async (given: Record<string, string>, options) => {
      await run("cluster set", { ...options, value: { ...options.value, ...given } });
    });
}
