/** `quorate --help`: the commands, grouped by task. */
import type { Command } from "commander";

const tasks: Readonly<Record<string, readonly string[]>> = {
  "Start and stop:": ["up", "down", "prepare"],
  "Connect:": ["url", "psql", "database", "role", "login", "rest", "context"],
  "Monitor:": [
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
  "Look inside the database:": ["doctor", "sessions", "locks", "session", "tables", "indexes", "vacuum"],
  "Change the cluster:": [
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
  "Move data:": ["import", "alter", "materialize", "workflow"],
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
