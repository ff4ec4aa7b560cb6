/** The verbs around the web page: its logins, and its API from the command line. */

import { Argument, type Command, Option } from "commander";
import { group, jsonOption, positiveInteger, verb } from "./parts.ts";
import { present, runs } from "./run.ts";

const remote = () => import("./web-client.ts");

export function addWeb(program: Command): void {
  const web = group(program, "web", "log in to the web page, and use its API", "quorate web login alice");
  verb(web, "login", "print a link that logs in to the web page", "quorate web login alice --role operate")
    .argument("<name>", "who it is for; the audit trail shows this name")
    .addOption(new Option("--role <role>", "what it allows").choices(["look", "operate"]).default("look"))
    .option("--hours <count>", "how long it is valid", positiveInteger, 24)
    .addOption(jsonOption())
    .action(runs("web login", "name"));
  verb(web, "revoke", "end all logins that a name has now", "quorate web revoke alice")
    .argument("<name>", "as for web login")
    .addOption(jsonOption())
    .action(runs("web revoke", "name"));
  const overApi = (name: string, summary: string, example: string): Command =>
    web
      .command(name)
      .description(summary)
      .addHelpText("after", `\nExample:\n  $ ${example}`)
      .addOption(
        new Option("--link <link>", 'from "quorate web login"').env("QUORATE_WEB").makeOptionMandatory(),
      );
  overApi("status", "show what the page shows first; it needs no certificate", "quorate web status --watch")
    .option("--watch", "keep running, and show each change")
    .option("--json", "for programs: one JSON object per line")
    .action(async (options) => (await remote()).status(options));
  overApi(
    "run",
    "carry out an action of the page; it needs no certificate",
    "quorate web run switchover n2 --dry-run",
  )
    .addArgument(
      new Argument("<action>", "what to do").choices([
        "switchover",
        "restart",
        "start",
        "add",
        "remove",
        "policy",
      ]),
    )
    .argument("[what]", "the node; for add the zone, for policy the policy")
    .option("--shard <name>", "which shard, if the cluster has several")
    .option("--dry-run", "only show the steps")
    .addOption(jsonOption())
    .action(async (action, what, options) => {
      await present(options, async () => (await remote()).run(action, what, options));
    });
}
