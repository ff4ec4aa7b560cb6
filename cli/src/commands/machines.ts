/** The commands that put nodes on machines, that give people and applications access, and that take it back. */
import { needServers } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { systemNodeDir } from "@quorate/control/deployment/places.ts";
import { secretNames } from "@quorate/proto/management.ts";
import { Argument, type Command, Option } from "commander";
import {
  clusterCommand,
  commandGroup,
  jsonOption,
  localCommand,
  localeOption,
  parseSetting,
  positiveInteger,
  resourceManagerOption,
  withAddressOptions,
} from "./options.ts";
import { actionFor, performWith, run, runAndPrint } from "./run.ts";

/** These take options from variables, too, and may become the node's process. */
async function setUp(
  options: { json?: boolean },
  work: (verbs: typeof import("./machine-options.ts")) => Promise<void>,
): Promise<void> {
  needServers("running a node");
  await runAndPrint(options, () => import("./machine-options.ts").then(work).then(() => undefined));
}

const dirMeaning = `the node's directory (default: $QUORATE_DIR, or ${systemNodeDir} for root)`;

const sourcePasswordOption = (): Option =>
  new Option(
    "--password-file <file>",
    "a file with the password for the old primary, or - for standard input",
  );

function machineCommand(node: Command, name: string, summary: string, example: string): Command {
  return localCommand(node, name, summary, example, dirMeaning)
    .option("--systemd", 'run the node as the systemd service "quorate" instead of in the foreground')
    .addOption(jsonOption());
}

function withNewNodeOptions(command: Command): Command {
  return command
    .option("--address <host>", "the address at which other machines and applications reach this machine")
    .option("--listen <address>", "the address to listen on (default: all addresses)")
    .option(
      "--port <port>",
      "the port for applications; the node also uses the next five ports (default: 5432)",
    )
    .option(
      "--names <names>",
      "additional host names for the node's certificate, such as that of a load balancer",
    )
    .option("--id <id>", "the node's name (default: the first unused one of n1, n2 …)")
    .option(
      "--zone <zone>",
      "the failure zone: give the same zone to machines that can fail together (default: the node's name)",
    )
    .option("--region <region>", "the node's region, for policies that span regions")
    .addOption(new Option("--no-start", "write the node's files, but don't start it").conflicts("systemd"))
    .option("--print-config", "print the configuration file, and change nothing");
}

function addFirstNode(node: Command): void {
  withNewNodeOptions(
    machineCommand(
      node,
      "init",
      "create a new cluster, with its first node on this machine",
      "quorate node init --address 10.0.1.1 --zone a --backup s3://bucket",
    ),
  )
    .option("--single", "start with a single node, and don't print join tokens for other machines")
    .option("--cluster <name>", "the cluster's name (default: main)")
    .option("--major <version>", `the major version of PostgreSQL (default: ${defaultMajor})`)
    .addOption(resourceManagerOption())
    .addOption(localeOption("default: C.UTF-8"))
    .option(
      "--backup <place>",
      "where to store backups: s3://…, gs://…, azure://…, a directory that all machines share, or a .json file with backup settings",
    )
    .option("--no-backup", "don't make backups or archive WAL (a new cluster needs this option or --backup)")
    .addOption(
      new Option("--set <name=value>", "a PostgreSQL setting for every node (repeatable)").argParser(
        parseSetting,
      ),
    )
    .option(
      "--from-backup <file>",
      'restore another cluster from its backups, with the saved output of its "quorate secret backup"',
    )
    .addOption(
      new Option("--repository <which>", "which backup repository to restore from (default: first)").choices([
        "first",
        "second",
      ]),
    )
    .option("--to-time <time>", "restore to this point in time (default: the end of the WAL archive)")
    .option("--to-lsn <lsn>", "restore up to this WAL position")
    .option("--to-name <name>", "restore up to this restore point")
    .option("--backup-set <label>", "start from this backup instead of the newest suitable one")
    .option(
      "--timeline <number>",
      "follow the WAL history that contains this timeline, if a recovery has left several histories",
      positiveInteger,
    )
    .addOption(
      new Option(
        "--adopt <source>",
        "take over all data of stock PostgreSQL: the URL of a running primary, or the data directory of a stopped server",
      ).conflicts("printConfig"),
    )
    .addOption(sourcePasswordOption())
    .option(
      "--accept-loss",
      "with --adopt: accept that unlogged tables arrive empty, and that a running primary's logical slots are lost if nobody reads them",
    )
    .option("--dry-run", "with --adopt: only check whether the source can be adopted")
    .action((options) => setUp(options, ({ init }) => init(options)));
}

export function addMachines(node: Command): void {
  addFirstNode(node);
  localCommand(
    node,
    "follow",
    'copy a running primary of stock PostgreSQL or Patroni, and follow it until "node init --adopt" takes over',
    "quorate node follow postgresql://admin@10.0.0.1,10.0.0.2 --password-file password.txt",
    dirMeaning,
  )
    .argument("<url>", "the primary, or several servers of which one is the primary, with a superuser's name")
    .addOption(sourcePasswordOption())
    .addOption(jsonOption())
    .action((url: string, options) => setUp(options, ({ follow }) => follow(url, options)));
  withNewNodeOptions(
    machineCommand(
      node,
      "join",
      "add this machine to an existing cluster as a new node",
      "quorate node join 10.0.1.1 --token 7f3… --zone b",
    ),
  )
    .argument("<address>", "the address of any node of the cluster, or several addresses separated by commas")
    .option(
      "--token <token>",
      'the join token that "quorate node init", "node add" or "node replace" has printed (default: $QUORATE_TOKEN)',
    )
    .option("--observer", "make the node an observer: a read replica that never counts towards the quorum")
    .action((address: string, options) => setUp(options, ({ join }) => join(address, options)));
  withAddressOptions(
    machineCommand(
      node,
      "rebuild",
      "recreate a node that has lost its disk at its old address, even if the cluster can't commit",
      "quorate node rebuild n2 --at 10.0.1.1 --cert alice.pem",
    ),
  )
    .argument("<id>", "the name of the node")
    .option("--listen <address>", "the address to listen on (default: all addresses)")
    .option("--names <names>", "additional host names for the node's certificate")
    .addOption(new Option("--no-start", "write the node's files, but don't start it").conflicts("systemd"))
    .action((id: string, options) => setUp(options, ({ rebuild }) => rebuild(id, options)));
  machineCommand(
    node,
    "run",
    "run this machine's node: PostgreSQL, the gateway and the orchestrator",
    "quorate node run",
  ).action((options) => setUp(options, ({ runNode }) => runNode(options)));
  node
    .command("install-over")
    .description(
      "redirect the git clone that this machine's node runs from to this installation, without restarting anything",
    )
    .argument("<clone>", "the directory of the clone")
    .addOption(jsonOption())
    .addHelpText("after", "\nExample:\n  $ quorate node install-over /srv/quorate")
    .action(actionFor("node install-over", "clone"));
}

export function addAccess(program: Command, certs: Command): void {
  clusterCommand(
    program,
    "context",
    "show which cluster your commands go to, or choose that cluster with --at or --dir",
    "quorate context --at 10.0.1.1 --cert alice.pem",
  )
    .addOption(jsonOption())
    .action(actionFor("context"));
  clusterCommand(
    certs,
    "operator",
    "issue an operator certificate, with which a person can manage the cluster",
    "quorate certs operator alice",
  )
    .argument("<name>", "the person that it is for, whose name appears in the nodes' logs")
    .option("--out <file>", "the file to write, or - for standard output (default: <name>.pem)")
    .addOption(
      new Option("--days <count>", "how long the certificate is valid (default: 365)").argParser(
        positiveInteger,
      ),
    )
    .addOption(jsonOption())
    .action(async (name: string, options) => {
      await runAndPrint(options, async (terminal) => {
        const made = await performWith(terminal, "certs operator", { ...options, name });
        if (made.certificate === undefined) {
          return made;
        }
        process.stdout.write(made.certificate);
        return undefined;
      });
    });
  const secret = clusterCommand(
    program,
    "secret",
    "print a password, the monitoring token, the CA certificate, or the credentials for the backups",
    "(umask 077; set -C; quorate secret backup > backup.json)",
  )
    .addArgument(
      new Argument(
        "<name>",
        "the secret to print: app and monitor are passwords of roles, and monitoring is the token for /metrics",
      ).choices(secretNames),
    )
    .addOption(
      new Option(
        "--former [moves]",
        'with "backup": print the credentials of the repository that was in use this many moves ago',
      )
        .preset("1")
        .argParser(positiveInteger),
    )
    .addOption(jsonOption())
    .action(async (name, options) => {
      await run("secret", { ...options, name }, ({ value }) => console.log(value));
    });
  const which = "a role (also as role:NAME), monitor, monitoring (the token), replication or gateway";
  clusterCommand(
    secret,
    "rotate",
    "replace a role's password or another secret; the old one keeps working until you retire it",
    "quorate secret rotate app",
  )
    .argument("<name>", which)
    .option(
      "--password-file <file>",
      "a file with the new secret, or - for standard input (default: generate one)",
    )
    .option("--now", "retire the old secret immediately")
    .addOption(jsonOption())
    .action(actionFor("secret rotate", "name"));
  clusterCommand(
    secret,
    "retire",
    "stop accepting the old value of a rotated secret",
    "quorate secret retire app",
  )
    .argument("<name>", which)
    .addOption(jsonOption())
    .action(actionFor("secret retire", "name"));
  const groups = {
    database: commandGroup(
      program,
      "database",
      "list, create and shard databases",
      "quorate database create shop --owner shop",
    ),
    role: commandGroup(
      program,
      "role",
      "list and create login roles, and change their passwords",
      "quorate role create shop",
    ),
  };
  for (const what of ["database", "role"] as const) {
    clusterCommand(groups[what], "list", `list the ${what}s`, `quorate ${what} list`)
      .option("--json", "print the result as a JSON array")
      .action(actionFor(`${what} list`));
  }
  clusterCommand(groups.database, "create", "create a database", "quorate database create shop --owner shop")
    .argument("<name>", "the name of the database")
    .option("--owner <role>", "the role that owns the database (default: app)")
    .addOption(localeOption("default: the cluster's"))
    .addOption(jsonOption())
    .action(actionFor("database create", "name"));
  clusterCommand(
    groups.database,
    "fix-ctype",
    "change a database's lc_ctype so that text search recognizes non-ASCII letters; this ends its sessions and rebuilds indexes",
    "quorate database fix-ctype app",
  )
    .argument("<name>", "a database whose text search knows only ASCII letters, as status reports")
    .addOption(jsonOption())
    .action(actionFor("database fix-ctype", "name"));
  for (const [word, summary] of [
    ["create", "create a role that logs in with a password"],
    ["password", "give a role a new password, and end the old one at once"],
  ] as const) {
    clusterCommand(groups.role, word, summary, `quorate role ${word} shop`)
      .argument("<name>", "the name of the role")
      .option(
        "--password-file <file>",
        "a file with the password, or - for standard input (default: generate a password, and print it)",
      )
      .addOption(jsonOption())
      .action(actionFor(`role ${word}`, "name"));
  }
}

export function addRevocationAndRecovery(program: Command, certs: Command): void {
  clusterCommand(
    certs,
    "rotate",
    "replace the certificate authority; the old one stays trusted until you run this again with --retire",
    "quorate certs rotate",
  )
    .option("--retire", "the second step: stop accepting certificates of the old authority")
    .addOption(jsonOption())
    .action(actionFor("certs rotate"));
  clusterCommand(
    certs,
    "revoke",
    "revoke all certificates that have been issued to a name",
    "quorate certs revoke alice",
  )
    .argument("<name>", "the name of an operator or of a removed node")
    .addOption(jsonOption())
    .action(actionFor("certs revoke", "name"));
  clusterCommand(
    commandGroup(
      program,
      "cluster",
      "configure, restart, upgrade, suspend or recover the whole cluster",
      "quorate cluster recover",
    ),
    "recover",
    "continue after the quorum is permanently lost, which may lose commits, or when elections keep failing",
    "quorate cluster recover --dry-run",
  )
    .option("--accept-loss", "accept the possible loss of commits without asking for confirmation")
    .option("--dry-run", "show which commits may be lost, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("cluster recover"));
}
