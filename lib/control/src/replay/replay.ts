/** quorate shard replay: runs a recorded workload on copies with and without shards (docs/scale-out.md). */
import { formatMoment, momentExamples, parseMoment } from "@quorate/common";
import { type PlanFile, readPlan } from "../advisor/plan-file.ts";
import type { Shard } from "../deployment/deployment.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { catchSignals, showing } from "../long-work.ts";
import { counted, note, say } from "../report.ts";
import { leaderOf } from "../shards/points.ts";
import { column, Sessions } from "../shards/sessions.ts";
import { type Copies, makeCopies, needUnsharded, openCopy, type Workshop } from "./copies.ts";
import { Player } from "./player.ts";
import { describeResult, type ReplayResult, resultOf } from "./result.ts";
import { Sequences } from "./sequences.ts";
import { beginningOf, TableComparison, workSince } from "./tables.ts";
import {
  type Choice,
  entriesOf,
  openWorkload,
  reasonToLeaveOut,
  roleOf,
  type Survey,
  survey,
  type Workload,
} from "./workload.ts";

export type ReplayOptions = {
  readonly workload: string;
  readonly plan: string;
  readonly database?: string;
  readonly role?: string;
  readonly toTime?: string;
};

function momentOf(toTime: string | undefined): string | undefined {
  const moment = toTime === undefined ? undefined : parseMoment(toTime, Date.now());
  if (toTime !== undefined && (moment === undefined || moment > Date.now() * 1000)) {
    throw bad(`--to-time ${toTime}: give a time in the past, like ${momentExamples}`);
  }
  return moment === undefined ? undefined : formatMoment(moment);
}

/** It reads names as quorate.table_named() does, which a database without shards lacks. */
const unknownTablesSql = `select name from unnest($1::text[]) name
  where to_regclass(case cardinality(parse_ident(name)) when 1 then 'public.' else '' end || name) is null`;

/** It only reads the original's catalogs. */
async function checkOriginal(cluster: Shard, options: ReplayOptions, plan: PlanFile) {
  const [, leader] = await leaderOf(cluster);
  await using sessions = new Sessions();
  const postgres = await sessions.open(leader, "postgres");
  const databases = await column(postgres, "select datname from pg_database");
  // As for a move: an import may have given the plan's database another name.
  const database =
    options.database ?? databases.find((name) => name === plan.database) ?? cluster.file.app.database;
  if (!databases.includes(database)) {
    throw bad(`there is no database "${database}": see "quorate database list"`);
  }
  // Otherwise only the move would notice it, after all copies have been made.
  const unknown = await column(await sessions.open(leader, database), unknownTablesSql, [
    Object.keys(plan.tables),
  ]);
  if (unknown.length > 0) {
    throw bad(
      `the plan names tables that the database "${database}" doesn't have: ${unknown.join(", ")}. Name their schema unless it is "public", or choose the database with --database`,
    );
  }
  await (options.toTime === undefined && needUnsharded(leader, database));
  return { database, roles: await column(postgres, "select rolname from pg_roles where rolcanlogin") };
}

async function compare(
  copies: Copies,
  { workload, choice, found }: { workload: Workload; choice: Choice; found: Survey },
  signal: AbortSignal,
): Promise<ReplayResult> {
  const player = new Player(copies, await Sequences.of(copies), signal);
  const beginning = await beginningOf(copies);
  let [sent, line, table] = [0, 0, ""];
  const play = async (): Promise<void> => {
    for await (const entry of entriesOf(workload)) {
      if (entry.kind === "end") {
        await player.play(entry);
      } else if (reasonToLeaveOut(entry, choice) === undefined) {
        [sent, line] = [sent + 1, entry.line];
        await player.play({ ...entry, role: roleOf(entry, choice) });
      }
    }
    await player.finish();
  };
  say(`replaying ${counted(found.statements, "statement")}`);
  await showing(() => `${Math.floor((100 * sent) / found.statements)} %, at line ${line}`, play());
  const shards = await workSince(beginning, copies.sharded);
  say("comparing the tables");
  const tables = new TableComparison(copies, beginning, player.leeway, signal).compareAll((name) => {
    table = name;
  });
  const verdicts = await showing(() => `at ${table}`, tables);
  const { leftOut, missing } = found;
  return resultOf({ database: choice.database, leftOut, missing, shards }, player, verdicts);
}

export async function replay(
  cluster: Shard,
  options: ReplayOptions,
  openWorkshop: (signal: AbortSignal) => Workshop,
): Promise<ReplayResult> {
  const [plan, moment] = [readPlan(options.plan), momentOf(options.toTime)];
  const workload = await openWorkload(options.workload);
  const { database, roles } = await checkOriginal(cluster, options, plan);
  const { role } = options;
  if (role !== undefined && (!roles.includes(role) || role === "postgres")) {
    throw bad(`--role ${role}: choose a role that "quorate role list" shows`);
  }
  const choice = {
    database,
    role,
    usualRole: cluster.file.app.user,
    roles: new Set(roles),
    fromMicros: parseMoment(moment ?? ""),
  };
  using caught = catchSignals(cliErrors.error("replay_interrupted", "the replay was interrupted"));
  const { signal } = caught;
  const found = await showing(() => `reading ${workload.file}`, survey(workload, choice, signal));
  const workshop = openWorkshop(signal);
  const work = async (): Promise<ReplayResult> => {
    const request = { database, plan, moment, hasShards: cluster.file.shards !== undefined };
    await showing(() => workshop.lastWords, makeCopies(workshop, request));
    await using sessions = new Sessions();
    const open = (name: string) => openCopy(workshop.placeOf(name), sessions, database, found.roles);
    const copies = {
      plain: await open("plain"),
      control: await open("control"),
      sharded: await open("sharded"),
    };
    return await compare(copies, { workload, choice, found }, signal);
  };
  const interrupted = new Promise<never>((_, reject) =>
    signal.addEventListener("abort", () => reject(signal.reason)),
  );
  // Removing the copies also ends whatever `work` is still waiting for.
  const result = await Promise.race([work(), interrupted]).finally(() => {
    say("removing the copies");
    return workshop[Symbol.asyncDispose]();
  });
  note(describeResult(result));
  return result;
}
