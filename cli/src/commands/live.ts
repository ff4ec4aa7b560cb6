/** quorate doctor, sessions, locks, session, tables, indexes and vacuum */
import { messageOf } from "@quorate/common";
import { indexOrders, sessionStates, tableOrders } from "@quorate/control/insight/live-types.ts";
import { shareConnections } from "@quorate/proto";
import { Argument, type Command, Option } from "commander";
import type { Exit } from "../root.ts";
import { clusterCommand, commandGroup, jsonOption, positiveInteger } from "./options.ts";
import { run } from "./run.ts";

const shownByDefault = 20;
/** As monitoring plugins have them. */
const doctorCodes = { notice: 0, warning: 1, critical: 2, unknown: 3 } as const;

const sessionsFormat = () => import("../format/sessions.ts");
const relationsFormat = () => import("../format/relations.ts");
const print = (lines: readonly string[]): void => console.log(lines.join("\n"));

const limitOption = (): Option =>
  new Option(
    "-n, --limit <count>",
    `the number of rows to show (default: ${shownByDefault}, with --json 1000)`,
  ).argParser(positiveInteger);
const databaseOption = (): Option => new Option("--database <name>", "show only this database");
const sortOption = (orders: readonly string[]): Option =>
  new Option("--sort <order>", "what to sort by (default: size)").choices(orders);

const withLimit = <Given extends { json?: boolean; limit?: number }>(options: Given): Given =>
  options.json === true ? options : { limit: shownByDefault, ...options };

/** Each of these calls every sidecar several times. */
const liveCommand = (program: Command, name: string, summary: string, example: string): Command =>
  clusterCommand(program, name, summary, example).addOption(jsonOption()).hook("preAction", shareConnections);

function addEndAll(session: Command, exit: Exit): void {
  const states = sessionStates.filter((state) => state !== "prepared");
  liveCommand(
    session,
    "end-all",
    "end all sessions of clients that match the filters. Without --yes, it only shows them, and exits with 1",
    "quorate session end-all --application mailer --idle-for 10min --yes",
  )
    .option("--application <name>", "end only sessions with this application_name")
    .option("--user <name>", "end only this role's sessions")
    .option("--database <name>", "end only sessions in this database")
    .option("--address <address>", "end only the sessions of the client at this IP address")
    .addOption(
      new Option("--state <state>", "end only sessions in this state").choices(
        states.map((state) => state.replaceAll(" ", "-")),
      ),
    )
    .option(
      "--idle-for <duration>",
      "end only sessions that have been idle for at least this long, including those that are idle in a transaction",
    )
    .option("--yes", "confirm the command")
    .action(async ({ state, ...options }) => {
      const input = { ...options, state: state?.replaceAll("-", " ") };
      const { confirmed, matched, stillRunning, gaps } = await run("session end-all", input, async (result) =>
        print((await sessionsFormat()).endAllLines(result)),
      );
      exit((!confirmed && matched > 0) || stillRunning.length > 0 || gaps.length > 0 ? 1 : 0);
    });
}

function addSessions(program: Command, exit: Exit): void {
  liveCommand(
    program,
    "sessions",
    "show who is connected to any gateway or node, and what each session does",
    "quorate sessions --state idle-in-transaction",
  )
    .addOption(
      new Option("--state <state>", "show only sessions in this state").choices(
        sessionStates.map((state) => state.replaceAll(" ", "-")),
      ),
    )
    .option("--user <name>", "show only this role's sessions")
    .addOption(databaseOption())
    .option("--application <name>", "show only sessions with this application_name")
    .option("--address <address>", "show only the sessions of the client at this IP address")
    .option("--internal", "also show the sessions of Quorate and PostgreSQL themselves")
    .addOption(limitOption())
    .action(async ({ state, ...options }) => {
      const input = withLimit({ ...options, state: state?.replaceAll("-", " ") });
      await run("sessions", input, async (result) => print((await sessionsFormat()).sessionLines(result)));
    });
  liveCommand(
    program,
    "locks",
    "show who blocks whom, and how to end the root blocker",
    "quorate locks",
  ).action(async (options) => {
    await run("locks", options, async (result) => print((await sessionsFormat()).lockLines(result, options)));
  });
  const session = commandGroup(
    program,
    "session",
    "cancel a session's statement, or end sessions",
    "quorate session end 3f9a1c07be-52d0e81c",
  );
  const summaries = {
    cancel: "cancel the statement that a session runs, and keep it connected",
    end: "disconnect a session, and roll back its transaction on all shards",
  };
  for (const action of ["cancel", "end"] as const) {
    liveCommand(session, action, summaries[action], `quorate session ${action} 3f9a1c07be-52d0e81c`)
      .addArgument(
        new Argument(
          "<id>",
          'as "quorate sessions" or "quorate locks" shows it. Without the part after the dash, later work is hit, too',
        ),
      )
      .action(async (id, options) => {
        await run(`session ${action}`, { ...options, id }, async (result) =>
          print((await sessionsFormat()).signalLines(result)),
        );
      });
  }
  addEndAll(session, exit);
}

function addRelations(program: Command): void {
  liveCommand(program, "tables", "show tables by size, growth, bloat and use", "quorate tables --sort growth")
    .addOption(databaseOption())
    .addOption(sortOption(tableOrders))
    .addOption(limitOption())
    .action(async (options) => {
      await run("tables", withLimit(options), async (result) =>
        print((await relationsFormat()).tableLines(result)),
      );
    });
  liveCommand(
    program,
    "indexes",
    "show indexes by size, growth, bloat and use on all nodes",
    "quorate indexes --unused",
  )
    .addOption(databaseOption())
    .addOption(sortOption(indexOrders))
    .option(
      "--unused",
      "show only invalid indexes, and those that no node has scanned and no constraint needs",
    )
    .addOption(limitOption())
    .action(async (options) => {
      await run("indexes", withLimit(options), async (result) =>
        print((await relationsFormat()).indexLines(result)),
      );
    });
  liveCommand(
    program,
    "vacuum",
    "show what holds vacuum back, and which tables have dead rows",
    "quorate vacuum",
  ).action(async (options) => {
    await run("vacuum", options, async (result) =>
      print((await relationsFormat()).vacuumLines(result, options)),
    );
  });
}

export function addLive(program: Command, exit: Exit): void {
  liveCommand(
    program,
    "doctor",
    "check everything, and list what needs attention. It exits with 1 for a warning, and with 2 for a critical problem",
    "quorate doctor",
  ).action(async (options) => {
    try {
      const { findings } = await run("doctor", options, async (result) =>
        print((await import("../format/doctor.ts")).doctorLines(result, options)),
      );
      exit(doctorCodes[findings[0]?.severity ?? "notice"]);
    } catch (error) {
      console.error(`quorate: ${messageOf(error)}`);
      exit(doctorCodes.unknown);
    }
  });
  addSessions(program, exit);
  addRelations(program);
}
