/** The commands for data that moves while it is used: from another PostgreSQL, or within the cluster. */
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import { type Command, Option } from "commander";
import {
  clusterCommand,
  commandGroup,
  jsonOption,
  milliseconds,
  parseRate,
  throttleOption,
  withMaxPause,
  withSkipCheck,
} from "./options.ts";
import { actionFor, run } from "./run.ts";

function addMoves(program: Command): void {
  const workflowCommand = (name: string, summary: string, example: string): Command =>
    clusterCommand(program, name, summary, `quorate ${name} ${example}`)
      .option("--database <name>", "the database (default: the cluster's first database)")
      .option("--name <name>", `the name of the workflow (default: ${name}-TABLE)`)
      .option("--dry-run", "run the checks, show the steps, and change nothing")
      .addOption(throttleOption())
      .option("--no-wait", "return as soon as the workflow has started, instead of showing its progress")
      .addOption(jsonOption());
  const move = workflowCommand(
    "move",
    "shard tables, change their shard key or move them to another shard, while they stay in use",
    "customers=id orders --key customer_id",
  )
    .argument(
      "[table...]",
      "the tables to move, including all that refer to each other; write TABLE=COLUMN to give a table its own shard key",
    )
    .addOption(
      new Option("--plan <file>", 'apply a plan that "quorate shard plan --json" has written').conflicts([
        "key",
        "to",
        "reference",
      ]),
    )
    .addOption(new Option("--key <column>", "shard the tables by this column").conflicts(["to", "reference"]))
    .addOption(new Option("--to <shard>", "put all rows of the tables on this shard").conflicts("reference"))
    .option("--reference", "make them reference tables, with a full copy on every shard")
    .option("--far <table.constraint...>", "let these foreign keys refer to rows on any shard")
    .option(
      "--declare <function...>",
      "declare these functions when the workflow switches; write FUNCTION=ARGUMENT to name the argument that holds the shard key",
    )
    .option(
      "--ordered <sequence...>",
      "keep the values of these sequences increasing across all tenants, which costs each insert a round trip to the home shard",
    )
    .action(actionFor("move", "tables"));
  withSkipCheck(move);
  workflowCommand(
    "alter",
    "change the types of columns, while the table stays in use",
    "orders 'ALTER COLUMN id TYPE bigint'",
  )
    .argument("<table>", "the table, which is changed together with its partitions")
    .argument(
      "<change...>",
      "an ALTER COLUMN clause of ALTER TABLE with a new type, optionally with USING and a new default",
    )
    .option(
      "--back <change...>",
      "the clause that converts a column back to its old type, if a plain cast doesn't restore the values",
    )
    .addOption(
      new Option(
        "--one-way",
        "don't keep the old table up to date after the switch, so that the switch can't be reversed",
      ).conflicts("back"),
    )
    .action(actionFor("alter", "table", "changes"));
  workflowCommand(
    "materialize",
    "keep a table up to date with the result of a query: a copy, or counts and sums by group",
    "sales 'SELECT day, sum(total) FROM orders GROUP BY day'",
  )
    .argument("<table>", "the name of the new table")
    .argument("<query>", "a SELECT from one table, optionally with WHERE and GROUP BY")
    .addOption(new Option("--key <column>", "shard the new table by this column").conflicts("to"))
    .option("--to <shard>", "put all rows of the new table on this shard")
    .action(actionFor("materialize", "table", "query"));
}

export function addWorkflows(program: Command, exit: (code: number) => void): void {
  addMoves(program);
  const workflow = commandGroup(
    program,
    "workflow",
    "monitor, switch and finish workflows, which move data while it stays in use",
    "quorate workflow list",
  );
  const namedCommand = (name: string, summary: string): Command =>
    clusterCommand(workflow, name, summary, `quorate workflow ${name} import-shop`)
      .argument("[name]", "the name of the workflow (default: the only one in progress)")
      .addOption(jsonOption());
  const order = (kind: OrderKind, summary: string): Command =>
    namedCommand(kind, summary)
      .option("--dry-run", "show the steps, and change nothing")
      .action(actionFor(`workflow ${kind}`, "name"));

  clusterCommand(workflow, "list", "list all workflows, with their progress", "quorate workflow list")
    .addOption(jsonOption())
    .action(actionFor("workflow list"));
  namedCommand(
    "show",
    "show one workflow and its next step, and exit with code 1 if it has a problem",
  ).action(async (name: string | undefined, options) => {
    const { problem, compared } = await run("workflow show", { ...options, name });
    exit(problem === null && compared !== "different" ? 0 : 1);
  });
  clusterCommand(
    workflow,
    "throttle",
    "limit how fast rows are copied",
    "quorate workflow throttle --to 20MB",
  )
    .argument("[name]", "the name of the workflow (default: the only one in progress)")
    .requiredOption(
      "--to <size>",
      'the maximum amount to copy per second, "auto" to slow down when the source is overloaded, or "off"',
      parseRate,
    )
    .addOption(jsonOption())
    .action(actionFor("workflow throttle", "name"));
  clusterCommand(
    workflow,
    "password",
    "update the password with which an import connects to the old server",
    "quorate workflow password --password-file FILE",
  )
    .argument("[name]", "the name of the workflow (default: the only one in progress)")
    .requiredOption("--password-file <file>", "a file with the password, or - for standard input")
    .addOption(jsonOption())
    .action(actionFor("workflow password", "name"));
  order("compare", "compare all rows of the source and the target, while they stay in use");
  for (const command of [
    order("switch", "switch the application to the target, after a short pause").option(
      "--force",
      "switch an import whose old server doesn't answer, which loses that server's last commits and can't be reversed",
    ),
    order(
      "reverse",
      "switch the application back to the source, which keeps all changes made since the switch",
    ),
  ]) {
    withMaxPause(command, "2s")
      .option(
        "--cancel-after <time>",
        "during the switch, cancel transactions that are older than this",
        milliseconds,
      )
      .option(
        "--uncompared",
        "switch even if no comparison has found the rows and definitions equal, if unlogged rows, rows of extensions, XML declarations or recent refreshes were not copied, or if the old server has used sequences; the command reports what it has accepted",
      );
  }
  for (const command of [
    order("complete", "finish the workflow and clean up, after which it can't be reversed"),
    order("cancel", "cancel the workflow and clean up, so that the application stays on the source"),
  ]) {
    command.option(
      "--force",
      "proceed even if an external server can't be reached, or a comparison has found differences",
    );
  }
}

const pattern = " (repeatable; * matches any text)";
const collect = (name: string, earlier: string[] = []): string[] => [...earlier, name];

function withSourceOptions(command: Command): Command {
  return command
    .argument(
      "<url>",
      "the connection string of the database to import, such as postgresql://USER@HOST:5432/DATABASE?sslmode=require",
    )
    .option(
      "--password-file <file>",
      "a file with the password, or - for standard input (default: from the URL, or $PGPASSWORD)",
    )
    .option(
      "--database <name>",
      "the name of the database in this cluster (default: the same as on the old server)",
    )
    .option("--one-way", "don't keep the old server up to date after the switch")
    .option("--exclude-schema <name>", `don't import this schema${pattern}`, collect)
    .option(
      "--exclude-table <name>",
      `don't import this table, view or sequence, written as SCHEMA.NAME${pattern}`,
      collect,
    )
    .option("--exclude-extension <name>", `don't create this extension${pattern}`, collect)
    .addOption(jsonOption())
    .hook("preAction", () => {
      process.title = "quorate import"; // as in bin/quorate.js, which may be another process
    });
}

export function addImport(program: Command, exit: (code: number) => void): void {
  const url = "postgresql://admin@old.example.com/shop";
  const start = withSourceOptions(
    clusterCommand(
      program,
      "import",
      "copy a database from any PostgreSQL server while it stays in use, and keep replicating its changes",
      `quorate import ${url}`,
    ),
  )
    .option("--name <workflow>", "the name of the workflow (default: import-DATABASE)")
    .option("--dry-run", "run the checks, show the steps, and change nothing")
    .addOption(throttleOption())
    .option("--no-wait", "return as soon as the workflow has started, instead of showing its progress")
    .action(actionFor("import", "url"));
  withSourceOptions(
    clusterCommand(
      start,
      "check",
      "report what can't be imported without changing anything, and exit with code 1 if something blocks the import",
      `quorate import check ${url}`,
    ),
  ).action(async (url: string, options) => exit((await run("import check", { ...options, url })).ok ? 0 : 1));
}
