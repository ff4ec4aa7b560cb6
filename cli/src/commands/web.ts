/** The commands around the web page: its logins, and its API from the command line. */

import { Argument, type Command, Option } from "commander";
import { clusterCommand, commandGroup, jsonOption, positiveInteger } from "./options.ts";
import { actionFor, runAndPrint } from "./run.ts";

const remote = () => import("./web-client.ts");

export function addWeb(program: Command): void {
  const web = commandGroup(
    program,
    "web",
    "log in to the web page, and use its API",
    "quorate web login alice",
  );
  clusterCommand(
    web,
    "login",
    "print a link that logs in to the web page",
    "quorate web login alice --role operate",
  )
    .argument("<name>", "the person that it is for, whose name appears in the audit trail")
    .addOption(
      new Option(
        "--role <role>",
        "what the login allows: viewing only (look), or also changing the cluster (operate)",
      )
        .choices(["look", "operate"])
        .default("look"),
    )
    .option("--hours <count>", "how long the login is valid", positiveInteger, 24)
    .addOption(jsonOption())
    .action(actionFor("web login", "name"));
  clusterCommand(
    web,
    "revoke",
    "revoke all web logins that have been issued to a name",
    "quorate web revoke alice",
  )
    .argument("<name>", 'the name that was given to "quorate web login"')
    .addOption(jsonOption())
    .action(actionFor("web revoke", "name"));
  const apiCommand = (name: string, summary: string, example: string): Command =>
    web
      .command(name)
      .description(summary)
      .addHelpText("after", `\nExample:\n  $ ${example}`)
      .addOption(
        new Option("--link <link>", 'a login link from "quorate web login"')
          .env("QUORATE_WEB")
          .makeOptionMandatory(),
      );
  apiCommand(
    "status",
    "show the overview of the web page, using a login link instead of a certificate",
    "quorate web status --watch",
  )
    .option("--watch", "keep running, and show each change")
    .option("--json", "print one JSON object per line")
    .action(async (options) => (await remote()).status(options));
  apiCommand(
    "run",
    "run an action of the web page, using a login link instead of a certificate",
    "quorate web run switchover n2 --dry-run",
  )
    .addArgument(
      new Argument("<action>", "the action to run").choices([
        "switchover",
        "restart",
        "start",
        "add",
        "remove",
        "policy",
      ]),
    )
    .argument("[what]", 'the node to act on, the zone for "add", or the policy for "policy"')
    .option("--shard <name>", "the shard to work on, if the cluster has several")
    .option("--dry-run", "show the steps, and change nothing")
    .addOption(jsonOption())
    .action(async (action, what, options) => {
      await runAndPrint(options, async () => (await remote()).run(action, what, options));
    });
}
