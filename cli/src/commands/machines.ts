/** The verbs that put nodes on machines, that give people and applications access, and that take it back. */
import { defaultMajor } from "@quorate/config/majors.ts";
import { systemNodeDir } from "@quorate/control/deployment/places.ts";
import { secretNames } from "@quorate/proto/management.ts";
import { Argument, type Command, Option } from "commander";
import {
  group,
  jsonOption,
  localeOption,
  localVerb,
  positiveInteger,
  resourceManagerOption,
  setting,
  verb,
  withAddress,
} from "./parts.ts";
import { performWith, present, run, runs } from "./run.ts";

/** These take options from variables, too, and may become the node's process. */
async function setUp(
  options: { json?: boolean },
  work: (verbs: typeof import("./machine-options.ts")) => Promise<void>,
): Promise<void> {
  await present(options, () => import("./machine-options.ts").then(work).then(() => undefined));
}

function onMachine(node: Command, name: string, summary: string, example: string): Command {
  return localVerb(
    node,
    name,
    summary,
    example,
    `the node's directory (default: $QUORATE_DIR, for root ${systemNodeDir})`,
  )
    .option("--systemd", "run it as the systemd service quorate, instead of in the foreground")
    .addOption(jsonOption());
}

function making(command: Command): Command {
  return command
    .option("--address <host>", "where other machines and applications reach this one")
    .option("--listen <address>", "where the node listens (default: on all addresses)")
    .option("--port <port>", "for applications; the node also takes the next five (default: 5432)")
    .option("--names <names>", "more names for its certificate, such as a load balancer's")
    .option("--id <id>", "the node's name (default: the next free one of n1, n2 …)")
    .option("--zone <zone>", "machines that can fail together have the same zone (default: the node's name)")
    .option("--region <region>", "for policies that span regions")
    .addOption(new Option("--no-start", "only write the node's files").conflicts("systemd"))
    .option("--print-config", "only print the configuration file, and change nothing");
}

export function addMachines(node: Command): void {
  making(
    onMachine(
      node,
      "init",
      "make a new cluster, with its first node on this machine",
      "quorate node init --address 10.0.1.1 --zone a --backup s3://bucket",
    ),
  )
    .option("--single", "one node for now: make no tokens for other machines")
    .option("--cluster <name>", "the cluster's name (default: main)")
    .option("--major <version>", `the major version of PostgreSQL (default: ${defaultMajor})`)
    .addOption(resourceManagerOption())
    .addOption(localeOption("default: C.UTF-8"))
    .option(
      "--backup <place>",
      "s3://…, gs://…, azure://…, a directory that all machines share, or a .json file",
    )
    .addOption(
      new Option("--set <name=value>", "a Postgres setting for every node, repeatable").argParser(setting),
    )
    .option(
      "--from-backup <file>",
      'restore another cluster from its backups; <file> is the output of "quorate secret backup" there',
    )
    .addOption(
      new Option("--repository <which>", "restore from this one (default: first)").choices([
        "first",
        "second",
      ]),
    )
    .option("--to-time <time>", "restore to this moment (default: everything in the archive)")
    .option("--to-lsn <lsn>", "restore up to this position of the log")
    .option("--to-name <name>", "restore up to this restore point")
    .option("--backup-set <label>", "restore this backup instead of the newest possible one")
    .option(
      "--timeline <number>",
      "follow the history that has this timeline, if a recovery has left several",
      positiveInteger,
    )
    .action((options) => setUp(options, ({ init }) => init(options)));
  making(
    onMachine(
      node,
      "join",
      "make this machine a node of a cluster",
      "quorate node join 10.0.1.1 --token 7f3… --zone b",
    ),
  )
    .argument("<address>", "any node of the cluster, or several with commas")
    .option(
      "--token <token>",
      'from "quorate node init", "node add" or "node replace" (default: $QUORATE_TOKEN)',
    )
    .option("--observer", "it streams and answers reads, but never counts for commits")
    .action((address: string, options) => setUp(options, ({ join }) => join(address, options)));
  withAddress(
    onMachine(
      node,
      "rebuild",
      "make a node again at its old address, even if the cluster can't commit",
      "quorate node rebuild n2 --at 10.0.1.1 --cert alice.pem",
    ),
  )
    .argument("<id>", "the node that has lost its disk")
    .option("--listen <address>", "as for node join")
    .option("--names <names>", "as for node join")
    .addOption(new Option("--no-start", "only write the node's files").conflicts("systemd"))
    .action((id: string, options) => setUp(options, ({ rebuild }) => rebuild(id, options)));
  onMachine(
    node,
    "run",
    "run this machine's node: Postgres, gateway and orchestrator",
    "quorate node run",
  ).action((options) => setUp(options, ({ runNode }) => runNode(options)));
  node
    .command("install-over")
    .description("make the clone that this machine's node runs from start this installation; restart nothing")
    .argument("<clone>", "its directory")
    .addOption(jsonOption())
    .addHelpText("after", "\nExample:\n  $ quorate node install-over /srv/quorate")
    .action(runs("node install-over", "clone"));
}

export function addAccess(program: Command, certs: Command): void {
  verb(
    program,
    "context",
    "show which cluster commands go to; with --at or --dir, choose it",
    "quorate context --at 10.0.1.1 --cert alice.pem",
  )
    .addOption(jsonOption())
    .action(runs("context"));
  verb(
    certs,
    "operator",
    "make a certificate with which an operator manages the cluster",
    "quorate certs operator alice",
  )
    .argument("<name>", "who it is for; the nodes log this name")
    .option("--out <file>", "where to write it, - for standard output (default: <name>.pem)")
    .addOption(new Option("--days <count>", "how long it is valid (default: 365)").argParser(positiveInteger))
    .addOption(jsonOption())
    .action(async (name: string, options) => {
      await present(options, async (terminal) => {
        const made = await performWith(terminal, "certs operator", { ...options, name });
        if (made.certificate === undefined) {
          return made;
        }
        process.stdout.write(made.certificate);
        return undefined;
      });
    });
  const secret = verb(
    program,
    "secret",
    "print a password, the monitoring token, the authority, or the access to the backups",
    "quorate secret backup > backup.json",
  )
    .addArgument(
      new Argument("<name>", "app and monitor are roles; monitoring is the token for /metrics").choices(
        secretNames,
      ),
    )
    .addOption(
      new Option("--former [moves]", "of the repository that the backups have left, so many moves ago")
        .preset("1")
        .argParser(positiveInteger),
    )
    .addOption(jsonOption())
    .action(async (name, options) => {
      await run("secret", { ...options, name }, ({ value }) => console.log(value));
    });
  const which = "app, monitor, monitoring (the token), replication or gateway";
  verb(
    secret,
    "rotate",
    "make a new secret; the old one works until it is retired",
    "quorate secret rotate app",
  )
    .argument("<name>", which)
    .option("--password-file <file>", "- is standard input (default: make one)")
    .option("--now", "retire the old one at once")
    .addOption(jsonOption())
    .action(runs("secret rotate", "name"));
  verb(secret, "retire", "refuse the old value of a rotated secret", "quorate secret retire app")
    .argument("<name>", "as for rotate")
    .addOption(jsonOption())
    .action(runs("secret retire", "name"));
  const groups = {
    database: group(
      program,
      "database",
      "list and make databases",
      "quorate database create shop --owner shop",
    ),
    role: group(program, "role", "list and make roles that log in", "quorate role create shop"),
  };
  for (const what of ["database", "role"] as const) {
    verb(groups[what], "list", `list the ${what}s`, `quorate ${what} list`)
      .option("--json", "for programs: one JSON array")
      .action(runs(`${what} list`));
  }
  verb(groups.database, "create", "make a database", "quorate database create shop --owner shop")
    .argument("<name>", "the database")
    .option("--owner <role>", "its owner (default: app)")
    .addOption(localeOption("default: the cluster's"))
    .addOption(jsonOption())
    .action(runs("database create", "name"));
  verb(
    groups.database,
    "fix-ctype",
    "teach text search all letters; ends the database's sessions, and rebuilds indexes",
    "quorate database fix-ctype app",
  )
    .argument("<name>", "a database from release 0.1")
    .addOption(jsonOption())
    .action(runs("database fix-ctype", "name"));
  for (const [word, summary] of [
    ["create", "make a role that logs in with a password"],
    ["password", "give a role a new password"],
  ] as const) {
    verb(groups.role, word, summary, `quorate role ${word} shop`)
      .argument("<name>", "the role")
      .option("--password-file <file>", "- is standard input (default: make a password, and print it)")
      .addOption(jsonOption())
      .action(runs(`role ${word}`, "name"));
  }
}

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
