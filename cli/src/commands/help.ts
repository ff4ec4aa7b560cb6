/** `quorate --help` has the daily commands, and `quorate --help-all` has all of them, grouped by task. */
import { type Command, Help } from "commander";

const tasks: Readonly<Record<string, readonly string[]>> = {
  "Start and stop:": ["up", "down", "prepare"],
  "Connect:": ["url", "psql", "database", "role", "login", "rest", "context"],
  "Monitor:": [
    "doctor",
    "status",
    "web",
    "queries",
    "tenants",
    "history",
    "logs",
    "events",
    "explain",
    "tracing",
    "support-bundle",
  ],
  "Look inside the database:": ["sessions", "locks", "session", "tables", "indexes", "vacuum"],
  "Change the cluster:": [
    "apply",
    "export",
    "switchover",
    "failover",
    "leader",
    "node",
    "cluster",
    "extension",
    "policy",
    "region",
    "job",
    "certs",
    "secret",
  ],
  "Back up and restore:": ["backup", "restore", "branch"],
  "Move data:": ["import", "alter", "materialize", "workflow", "leave"],
  "Shards:": ["shard", "reshard", "move"],
  "Many small databases:": ["fleet"],
};

export const otherCommands = "Other commands:";

/** After all commands have been added. */
export function groupByTask(program: Command): void {
  const order = Object.values(tasks).flat();
  const place = (command: Command): number => order.indexOf(command.name()) + 1 || order.length + 1;
  for (const command of program.commands) {
    const task = Object.entries(tasks).find(([, names]) => names.includes(command.name()));
    command.helpGroup(task?.[0] ?? otherCommands);
  }
  // Commander lists groups and commands in the order of this array.
  (program.commands as Command[]).sort((a, b) => place(a) - place(b));
  program.commandsGroup(otherCommands).helpCommand(true);
}

/** Each has a summary that fits on one line. */
const dailyCommands: Readonly<Record<string, string>> = {
  doctor: "check everything, and say what needs attention and what to do",
  status: "show the leader and the state of every node",
  events: "show past failovers and repairs, with their reasons",
  logs: "show the logs of all nodes",
  web: "log in to the web page",
  psql: "run psql, by default on the leader",
  url: "print the connection string for applications",
  switchover: "make another node the leader, without failing a transaction",
  node: "create, add, remove, stop and start nodes",
  cluster: "change settings, restart or upgrade the cluster",
  backup: "list, create and configure backups",
  restore: "restore the backups into a new cluster",
};

const wayIn = 'If something is wrong, begin with "quorate doctor".';

const shortHelp = (program: Command): string => `Usage: quorate [options] [command]

${program.description()}

${wayIn}

Daily commands:
${Object.entries(dailyCommands)
  .map(([name, summary]) => `  ${name.padEnd(12)}${summary}`)
  .join("\n")}

"quorate COMMAND --help" explains a command, and "quorate --help-all" lists all
of them. To try Quorate on this machine, run "quorate up".
`;

/** bin/quorate.js starts them. */
const programsHelp = `
Programs that a service manager runs:
  gateway --config <file>         a gateway in front of a cluster, or of any PostgreSQL
  sidecar --config <file>         runs and monitors PostgreSQL on one node
  orchestrator --config <file>    watches the cluster and performs failovers

${wayIn}
`;

/** After all commands have been added, because they would inherit it. No command is hidden, so typos still get suggestions. */
export function addShortHelp(program: Command): void {
  program
    .configureHelp({ formatHelp: shortHelp })
    .option("--help-all", "list all commands")
    .on("option:help-all", () => {
      const formatHelp = (command: Command, helper: Help): string =>
        Help.prototype.formatHelp.call(helper, command, helper) + programsHelp;
      program.configureHelp({ formatHelp }).help();
    });
}
