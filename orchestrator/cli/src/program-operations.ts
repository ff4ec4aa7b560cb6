/** The verbs that change a running cluster: nodes that come and go, its policy, its settings, its restarts. */
import { absolutePolicy } from "@quorate/orchestrator/policy-module.ts";
import { Argument, type Command, Option } from "commander";
import { resolveDir } from "./cluster/files.ts";
import { hostNames, jsonOption, positiveInteger, setting, verb } from "./program-parts.ts";
import { answerDone } from "./voice.ts";

function planned(command: Command): Command {
  return command.option("--dry-run", "only show the steps, and change nothing").addOption(jsonOption());
}

/** With --dry-run the plan was the answer. */
async function perform(work: Promise<void>, { dryRun }: { dryRun?: boolean }): Promise<void> {
  await work;
  if (dryRun !== true) {
    answerDone();
  }
}

function group(program: Command, name: string, summary: string, example: string): Command {
  return (
    program.commands.find((each) => each.name() === name) ??
    program.command(name).description(summary).addHelpText("after", `\nExample:\n  $ ${example}`)
  );
}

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
  ).action(async (policy: string, { dir, ...options }) => {
    const { changePolicy } = await import("./cohort.ts");
    await perform(changePolicy(resolveDir(dir), policy, options), options);
  });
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
  verb(
    certs,
    "init",
    "make an authority, and a certificate for every part of the cluster (which must be stopped)",
    "quorate certs init",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(async ({ dir, ...options }) => {
      const { certsInit } = await import("./certs.ts");
      await certsInit(resolveDir(dir), options);
    });
  verb(
    certs,
    "renew",
    "make new certificates; running processes use them without a restart",
    "quorate certs renew",
  )
    .addOption(days())
    .addOption(names())
    .addOption(jsonOption())
    .action(async ({ dir, ...options }) => {
      const { certsRenew } = await import("./certs.ts");
      await certsRenew(resolveDir(dir), options);
    });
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
    .action(async (id: string | undefined, { dir, ...options }) => {
      const { events } = await import("./events.ts");
      await events(resolveDir(dir), id, options);
    });
}

function addNodeOperations(node: Command): void {
  planned(
    verb(
      node,
      "add",
      "add a node: copy the leader, then make it part of the cohort",
      "quorate node add --zone b",
    ),
  )
    .option("--id <id>", "its name (default: the next free one)")
    .option("--zone <zone>", "its zone (default: the one with the fewest nodes)")
    .option("--observer", "it streams and answers reads, but never counts for commits")
    .action(async ({ dir, dryRun, json, ...wish }) => {
      const { addNode } = await import("./cohort.ts");
      await perform(addNode(resolveDir(dir), wish, { dryRun, json }), { dryRun });
    });
  planned(
    verb(
      node,
      "remove",
      "remove a node from the cluster; a leader hands over first",
      "quorate node remove n3",
    ),
  )
    .addArgument(new Argument("<id>", "the node"))
    .option("--purge", "also remove its data")
    .action(async (id: string, { dir, ...options }) => {
      const { removeNode } = await import("./cohort.ts");
      await perform(removeNode(resolveDir(dir), id, options), options);
    });
  planned(
    verb(
      node,
      "replace",
      "remove a node's data, and copy it again from the leader",
      "quorate node replace n3",
    ),
  )
    .addArgument(new Argument("<id>", "the node"))
    .action(async (id: string, { dir, ...options }) => {
      const { replaceNode } = await import("./cohort.ts");
      await perform(replaceNode(resolveDir(dir), id, options), options);
    });
}

function addLives(node: Command): void {
  verb(
    node,
    "lives",
    "show which data each node has, whether it counts, and what was put aside",
    "quorate node lives",
  )
    .addOption(jsonOption())
    .action(async ({ dir }) => {
      const { showLives } = await import("./lives.ts");
      await showLives(resolveDir(dir));
    });
  const about = (name: string, summary: string): Command =>
    planned(verb(node, name, summary, `quorate node ${name} n2 --dry-run`)).addArgument(
      new Argument("<id>", "the node"),
    );
  about("accept", "let a node's present data count, if the cluster can't continue without it").action(
    async (id: string, { dir, ...options }) => {
      const { acceptLife } = await import("./lives.ts");
      await acceptLife(resolveDir(dir), id, options);
    },
  );
  about("put-back", "restore the oldest data that a node has put aside").action(
    async (id: string, { dir, ...options }) => {
      const { putBack } = await import("./lives.ts");
      await putBack(resolveDir(dir), id, options);
    },
  );
  about("clear", "remove a node's data that was put aside").action(
    async (id: string, { dir, ...options }) => {
      const { clearAside } = await import("./lives.ts");
      await clearAside(resolveDir(dir), id, options);
    },
  );
}

function addClusterOperations(cluster: Command): void {
  planned(
    verb(
      cluster,
      "upgrade",
      "change to another minor release of PostgreSQL, restarting node by node",
      "quorate cluster upgrade --bin-dir /srv/postgresql-18.7/bin",
    ),
  )
    .addOption(
      new Option(
        "--bin-dir <directory>",
        "directory of its programs, the same on every machine",
      ).makeOptionMandatory(),
    )
    .action(async ({ dir, binDir, ...options }) => {
      const { upgradePostgres } = await import("./upgrade.ts");
      await perform(upgradePostgres(resolveDir(dir), binDir, options), options);
    });
  planned(
    verb(
      cluster,
      "restart",
      "restart Postgres node by node; the leader hands over, and restarts last",
      "quorate cluster restart --dry-run",
    ),
  )
    .argument("[ids...]", "only these nodes")
    .action(async (ids: string[], { dir, ...options }) => {
      const { rollingRestart } = await import("./rolling.ts");
      await perform(rollingRestart(resolveDir(dir), ids, options), options);
    });
  planned(
    verb(
      cluster,
      "set",
      "change Postgres settings on every node, restarting node by node",
      "quorate cluster set --value work_mem=16MB",
    ),
  )
    .addOption(new Option("--value <name=value>", "a setting, repeatable").argParser(setting).default({}, ""))
    .addOption(
      new Option("--unset <name>", "back to the default, repeatable")
        .argParser((name: string, others: string[]) => [...others, name])
        .default([], ""),
    )
    .action(async ({ dir, value, unset, ...options }) => {
      const { changeSettings } = await import("./settings.ts");
      await perform(changeSettings(resolveDir(dir), { value, unset }, options), options);
    });
}
