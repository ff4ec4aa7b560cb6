/** The table of a fleet's operations, with rows like those of control/. The target is the fleet's directory. */
import { type InputOf, optional, performRow, type ResultOf, row } from "@quorate/control/operations/row.ts";
import type { Reporter } from "@quorate/control/report.ts";
import { z } from "zod";
import type { FleetOption } from "./fleet-file.ts";

const { flag, text, texts, count, settings } = optional;
const name = z.string();
const plan = {
  host: texts,
  basePort: count,
  slots: count,
  names: texts,
  importFrom: text,
  major: count,
  backup: z.union([z.string(), z.literal(false)]).exactOptional(),
};
const recipe = { nodes: count, idle: count, set: settings };
const fresh = { ...recipe, template: text, major: count };

const hosts = () => import("./hosts.ts");
const databases = () => import("./databases.ts");

function ofFleet<Shape extends z.ZodRawShape, Result extends object | undefined>(
  input: Shape,
  run: (options: FleetOption & z.output<z.ZodObject<Shape, z.core.$strict>>) => Promise<Result>,
) {
  return row({ scope: "none", input, requires: [], run: (target, given) => run({ ...target, ...given }) });
}

export const rows = {
  "fleet up": ofFleet(plan, async (options) => (await hosts()).up(options)),
  "fleet down": ofFleet({}, async (options) => (await hosts()).down(options)),
  "fleet init": ofFleet(plan, async (options) => (await hosts()).init(options)),
  "fleet hosts": ofFleet({}, async (options) => (await hosts()).listHosts(options)),
  "fleet drain": ofFleet({ host: name }, async (options) =>
    (await import("./drain.ts")).drain(options.host, options),
  ),
  "fleet remove": ofFleet({ host: name }, async (options) =>
    (await import("./drain.ts")).remove(options.host, options),
  ),
  "fleet tend": ofFleet({}, async (options) => (await import("./tend.ts")).tend(options)),
  "fleet backup": ofFleet({ place: name, second: flag }, async (options) =>
    (await import("./backups.ts")).setFleetBackups(options.place, options),
  ),
  "fleet upgrade": ofFleet({ acceptLoss: flag, dryRun: flag }, async (options) =>
    (await import("./upgrade.ts")).upgrade(options),
  ),
  "fleet upgrade --major": ofFleet(
    {
      major: z.int(),
      names: z.array(name).min(1, "name the databases: each one stops for its upgrade"),
      dryRun: flag,
      withoutBackup: flag,
      acceptLoss: flag,
    },
    async (options) => (await import("./major.ts")).upgradeMajor(options.names, options),
  ),
  "fleet restore": ofFleet({ from: name, name: text, at: text, nodes: count, yes: flag }, async (options) =>
    (await databases()).restore(options.from, options.name, options),
  ),
  "fleet create": ofFleet({ ...fresh, name }, async (options) =>
    (await databases()).create(options.name, options),
  ),
  "fleet spares": ofFleet({ ...fresh, count: z.int().nonnegative() }, async (options) =>
    (await databases()).spares(options.count, options),
  ),
  "fleet list": ofFleet({}, async (options) => (await databases()).list(options)),
  "fleet list --dropped": ofFleet({}, async (options) => (await databases()).listDropped(options)),
  "fleet show": ofFleet({ name }, async (options) => (await databases()).show(options.name, options)),
  "fleet url": ofFleet({ name, all: flag }, async (options) =>
    (await databases()).url(options.name, options),
  ),
  /** It takes over the input and output of this process. */
  "fleet psql": ofFleet({ name, args: z.array(z.string()) }, async (options) => ({
    exitCode: await (await databases()).psql(options.name, options.args, options),
  })),
  "fleet limit": ofFleet(
    { name, clients: count, servers: count, weight: count, reset: flag },
    async (options) => (await databases()).limit(options.name, options),
  ),
  "fleet suspend": ofFleet({ name }, async (options) =>
    (await databases()).change("suspend", options.name, options),
  ),
  "fleet resume": ofFleet({ name }, async (options) =>
    (await databases()).change("wake", options.name, options),
  ),
  "fleet drop": ofFleet({ name, yes: flag }, async (options) =>
    (await databases()).drop(options.name, options),
  ),
  "fleet purge": ofFleet({ name, yes: flag }, async (options) =>
    (await import("./dropped.ts")).purge(options.name, options),
  ),
  branch: ofFleet({ ...recipe, from: name, name: text, at: text }, async (options) =>
    (await databases()).branch(options.from, options.name, options),
  ),
};

export type Name = keyof typeof rows;
export type Input<Of extends Name> = InputOf<(typeof rows)[Of]>;
export type Result<Of extends Name> = ResultOf<(typeof rows)[Of]>;

export async function perform<Of extends Name>(
  name: Of,
  fleet: FleetOption,
  input: Input<Of>,
  reporter: Reporter,
): Promise<Result<Of>> {
  return (await performRow(name, rows[name], fleet, input, reporter)) as Result<Of>;
}
