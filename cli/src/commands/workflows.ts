/** The verbs for data that moves while it is used: from another PostgreSQL, or within the cluster. */
import { parseDuration } from "@quorate/common";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import { type Command, InvalidArgumentError, Option } from "commander";
import { group, jsonOption, rate, throttleOption, verb } from "./parts.ts";
import { run, runs } from "./run.ts";

export function milliseconds(text: string): number {
  const ms = Math.round(parseDuration(text) ?? Number.NaN);
  if (!(ms <= 3_600_000)) {
    throw new InvalidArgumentError("Write a time like 500ms, 5s or 1min, of at most an hour.");
  }
  return ms;
}

function addMoves(program: Command): void {
  const starting = (name: string, summary: string, example: string): Command =>
    verb(program, name, summary, `quorate ${name} ${example}`)
      .option("--database <name>", "default: the cluster's first one")
      .option("--name <name>", `of the workflow (default: ${name}-TABLE)`)
      .option("--dry-run", "only check, and show what would change")
      .addOption(throttleOption())
      .option("--no-wait", "end when the workflow has started")
      .addOption(jsonOption());
  starting(
    "move",
    "give tables another key or shard, while they are used",
    "customers=id orders --key customer_id",
  )
    .argument(
      "[table...]",
      "tables that refer to each other move together; TABLE=COLUMN gives one its own key",
    )
    .addOption(
      new Option("--plan <file>", 'all that "shard plan --json" has proposed').conflicts([
        "key",
        "to",
        "reference",
      ]),
    )
    .addOption(new Option("--key <column>", "shard them by this column").conflicts(["to", "reference"]))
    .addOption(new Option("--to <shard>", "put all their rows on this shard").conflicts("reference"))
    .option("--reference", "put all their rows on every shard")
    .option("--declare <function...>", "from the switch on; FUNCTION=ARGUMENT names its key")
    .option("--despite <function...>", "don't check these")
    .option("--ordered <sequence...>", "their ids rise over all tenants; each insert then asks home")
    .action(runs("move", "tables"));
  starting(
    "alter",
    "change types of columns, while their table is used",
    "orders 'ALTER COLUMN id TYPE bigint'",
  )
    .argument("<table>", "its partitions follow it")
    .argument("<change...>", "as ALTER TABLE takes it: a new type, maybe with USING and a new default")
    .option(
      "--back <change...>",
      "how a column gets its old type again, if a cast doesn't give the same values",
    )
    .addOption(new Option("--one-way", "there is no way back after the switch").conflicts("back"))
    .action(runs("alter", "table", "changes"));
  starting(
    "materialize",
    "keep a table equal to a query: a copy, or counts and sums by group",
    "sales 'SELECT day, sum(total) FROM orders GROUP BY day'",
  )
    .argument("<table>", "the new one")
    .argument("<query>", "SELECT … FROM one table, with WHERE and GROUP BY")
    .addOption(new Option("--key <column>", "shard it by this column").conflicts("to"))
    .option("--to <shard>", "put all its rows on this shard")
    .action(runs("materialize", "table", "query"));
}

export function addWorkflows(program: Command, exit: (code: number) => void): void {
  addMoves(program);
  const workflow = group(
    program,
    "workflow",
    "watch, switch and end what moves data",
    "quorate workflow list",
  );
  const about = (name: string, summary: string): Command =>
    verb(workflow, name, summary, `quorate workflow ${name} import-shop`)
      .argument("[name]", "the workflow (default: the only one under way)")
      .addOption(jsonOption());
  const order = (kind: OrderKind, summary: string): Command =>
    about(kind, summary)
      .option("--dry-run", "only show the steps, and change nothing")
      .action(runs(`workflow ${kind}`, "name"));

  verb(workflow, "list", "all workflows, with their progress", "quorate workflow list")
    .addOption(jsonOption())
    .action(runs("workflow list"));
  about("show", "one workflow, and what to do next; exits with 1 if it has a problem").action(
    async (name: string | undefined, options) => {
      const { problem, compared } = await run("workflow show", { ...options, name });
      exit(problem === null && compared !== "different" ? 0 : 1);
    },
  );
  verb(workflow, "throttle", "limit how fast rows are copied", "quorate workflow throttle --to 20MB")
    .argument("[name]", "the workflow (default: the only one under way)")
    .requiredOption("--to <size>", 'in a second; "auto": as the source bears; or "off"', rate)
    .addOption(jsonOption())
    .action(runs("workflow throttle", "name"));
  verb(
    workflow,
    "password",
    "give an import the old server's new password",
    "quorate workflow password --password-file FILE",
  )
    .argument("[name]", "the workflow (default: the only one under way)")
    .requiredOption("--password-file <file>", '"-" is the input')
    .addOption(jsonOption())
    .action(runs("workflow password", "name"));
  order("compare", "compare all rows of both sides, while they are in use");
  for (const command of [
    order("switch", "let the new side serve, after a short pause").option(
      "--force",
      "for an import whose old server doesn't answer: lose its last commits, and the way back",
    ),
    order("reverse", "let the old side serve again, with all changes since the switch"),
  ]) {
    command
      .option("--most-pause <time>", "undo it if the pause gets longer (default: 2s)", milliseconds)
      .option("--cancel-after <time>", "cancel transactions that are older than this", milliseconds)
      .option(
        "--uncompared",
        "although rows or definitions weren't found equal, and even if unlogged rows, rows of extensions, xml declarations or late refreshes stay behind, or the old server has used sequences; it says what it has accepted",
      );
  }
  for (const command of [
    order("complete", "give up the way back, and clean up"),
    order("cancel", "stay on the old side, and clean up"),
  ]) {
    command.option(
      "--force",
      "although a foreign server can't be reached, or the sides were found to differ",
    );
  }
}

const pattern = '; repeat it, or write "*" for any text';
const collect = (name: string, earlier: string[] = []): string[] => [...earlier, name];

function aboutOldServer(command: Command): Command {
  return command
    .argument("<url>", "the old database, like postgresql://USER@HOST:5432/DATABASE?sslmode=require")
    .option("--password-file <file>", 'its password; "-" is the input (default: in the URL, or $PGPASSWORD)')
    .option("--database <name>", "its name here (default: the same)")
    .option("--one-way", "don't keep the old server up to date after the switch")
    .option("--exclude-schema <name>", `leave it on the old server${pattern}`, collect)
    .option("--exclude-table <name>", `or a view or sequence, as SCHEMA.NAME${pattern}`, collect)
    .option("--exclude-extension <name>", `don't make it here${pattern}`, collect)
    .addOption(jsonOption())
    .hook("preAction", () => {
      process.title = "quorate import"; // as in bin/quorate.js, which may be another process
    });
}

export function addImport(program: Command, exit: (code: number) => void): void {
  const url = "postgresql://admin@old.example.com/shop";
  const start = aboutOldServer(
    verb(
      program,
      "import",
      "copy a database from any PostgreSQL while it is used, and follow it",
      `quorate import ${url}`,
    ),
  )
    .option("--name <workflow>", "the name of the workflow (default: import-DATABASE)")
    .option("--dry-run", "only check, and show the steps")
    .addOption(throttleOption())
    .option("--no-wait", "end when the workflow has started")
    .action(runs("import", "url"));
  aboutOldServer(
    verb(
      start,
      "check",
      "say what won't work, and change nothing; exits with 1 if anything blocks",
      `quorate import check ${url}`,
    ),
  ).action(async (url: string, options) => exit((await run("import check", { ...options, url })).ok ? 0 : 1));
}
