/** The table of all operations on a cluster. A row's name is its command, with the option that selects it, if any. */
import type { Job } from "@quorate/config/jobs.ts";
import type { Target } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import type { Caller } from "../jobs/driver.ts";
import type { Reporter } from "../report.ts";
import { type InputOf, performRow, type ResultOf, type Row } from "./row.ts";

/** They are loaded in this order until a name is found, so `status` loads only its own. */
const families = [
  () => import("./status.ts"),
  () => import("./live.ts"),
  () => import("./access.ts"),
  () => import("./nodes.ts"),
  () => import("./settings.ts"),
  () => import("./backups.ts"),
  () => import("./machine.ts"),
  () => import("./upgrades.ts"),
  () => import("./shards.ts"),
  () => import("./workflows.ts"),
  () => import("./jobs.ts"),
  () => import("./logins.ts"),
  () => import("./queries.ts"),
  () => import("./extensions.ts"),
  () => import("./leave.ts"),
  () => import("./declared.ts"),
] as const;

type Family = Awaited<ReturnType<(typeof families)[number]>>["rows"];
type Intersection<Union> = (Union extends unknown ? (each: Union) => void : never) extends (
  all: infer All,
) => void
  ? All
  : never;
type Table = Intersection<Family>;

export type Name = keyof Table;
export type Input<Of extends Name> = InputOf<Table[Of]>;
export type Result<Of extends Name> = ResultOf<Table[Of]>;

/** An operation as JSON. */
export type Call<Of extends Name = Name> = {
  [Each in Of]: { readonly name: Each; readonly input: Input<Each> };
}[Of];

export async function allRows(): Promise<Readonly<Record<string, Row>>> {
  const loaded = await Promise.all(families.map((load) => load()));
  return Object.assign({}, ...loaded.map(({ rows }) => rows));
}

async function rowOf(name: string): Promise<Row> {
  for (const load of families) {
    const rows: Readonly<Record<string, Row>> = (await load()).rows;
    const found = Object.hasOwn(rows, name) ? rows[name] : undefined;
    if (found !== undefined) {
      return found;
    }
  }
  throw bad(`there is no operation "${name}" in this release`);
}

export async function perform<Of extends Name>(
  name: Of,
  target: Target,
  input: Input<Of>,
  reporter: Reporter,
  caller?: Caller,
): Promise<Result<Of>> {
  return (await performRow(name, await rowOf(name), target, input, reporter, caller)) as Result<Of>;
}

/** A controller calls this. It does nothing if the job is over or already has a runner. */
export async function continueJob(
  { id, name, input }: Pick<Job, "id" | "name" | "input">,
  target: Target,
  reporter: Reporter,
): Promise<void> {
  await performRow(name, await rowOf(name), target, input, reporter, { kind: "controller", id });
}
