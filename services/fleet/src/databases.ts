/** The verbs about a fleet's databases. Each may be interrupted, and run again. */

import { isDeepStrictEqual } from "node:util";
import { hostPort, messageOf, parseMoment } from "@quorate/common";
import { tenantLimits } from "@quorate/config/fleet-map.ts";
import { hostPorts, registerClusterName } from "@quorate/config/host-config.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { momentOf } from "@quorate/control/backups/moment.ts";
import { endingWithDoubts } from "@quorate/control/backups/newest-commits.ts";
import { grpcAddress, takePicture } from "@quorate/control/deployment/observe.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { counted, note, say, warn } from "@quorate/control/report.ts";
import { formatTable, withVerdicts } from "@quorate/control/status/cluster-status.ts";
import { z } from "zod";
import type { Original } from "./clusters.ts";
import {
  alone,
  authorityFile,
  clusterIn,
  type Fleet,
  type FleetOption,
  openFleet,
  secretsOf,
} from "./fleet-file.ts";
import { dropLines, keptText, warningAtEnd } from "./kept.ts";
import {
  type Dropped,
  digestOfEmpty,
  type Entry,
  optionsOf,
  type Recipe,
  type Register,
  sparesLock,
  withRegister,
} from "./register.ts";
import { findTenant } from "./tenant.ts";

/** Taking a spare needs none of it. */
const clusters = () => import("./clusters.ts");

export type CreateOptions = FleetOption & {
  readonly template?: string;
  readonly nodes?: number;
  readonly idle?: number;
  readonly set?: Settings;
  readonly at?: string;
  readonly major?: number;
};

const defaultIdleSeconds = 300;

async function recipeOf(register: Register, { template, nodes, idle, set, at, major }: CreateOptions) {
  if (template !== undefined && major !== undefined) {
    throw bad("a copy has the PostgreSQL of its template: leave out --major");
  }
  const original = template === undefined ? undefined : await register.ready(template);
  const recipe: Recipe = {
    nodes: nodes ?? register.fleet.nodes,
    idleSeconds: idle ?? defaultIdleSeconds,
    settings: { ...original?.recipe.settings, ...set },
    ...(major !== undefined && { major }),
    ...(original && { from: original.cluster }),
    ...(at !== undefined && { at }),
  };
  return { recipe, original };
}

/** `all`: with every gateway. Only some drivers understand that. */
function describe(fleet: Fleet, entry: Entry, all = false, password = secretsOf(fleet, entry.cluster).app) {
  const query = `sslmode=verify-full&sslrootcert=${encodeURIComponent(authorityFile(fleet))}`;
  const login = `app:${encodeURIComponent(password)}`;
  const name = all ? undefined : fleet.names.find((each) => !each.startsWith("*"));
  const gateways = fleet.hosts
    .filter(({ id }) => !fleet.draining.includes(id))
    .map((host) => hostPort(name ?? host.address, hostPorts(host).clients));
  const url = `postgresql://${login}@${all ? gateways.join(",") : gateways[0]}/${entry.name}?${query}${all ? "&connect_timeout=10" : ""}`;
  return { ...entry, url, sidecars: clusterIn(fleet, entry).file.nodes.map(grpcAddress) };
}

export type Described = ReturnType<typeof describe>;

type Plan = {
  readonly recipe: Recipe;
  readonly original: Original | undefined;
  /** Used if the original can't be copied. */
  readonly fallback?: Original;
  readonly limits?: Entry["limits"];
};

/** `fresh`: no spare will do, because it is a copy from an earlier time. */
export async function create(
  name: string,
  options: CreateOptions,
  fresh = false,
  plan: (register: Register, options: CreateOptions) => Promise<Plan> = recipeOf,
) {
  if (
    !/^[a-z][a-z0-9_-]{0,62}$/.test(name) ||
    /^(postgres|template[01]|quorate|pgbouncer|fleet|c[0-9a-f]{16})$/.test(name)
  ) {
    throw bad(
      `"${name}" can't name a database: use at most 63 of a-z, 0-9, _ and -, begin with a letter, and avoid the system's names`,
    );
  }
  const fleet = openFleet(options);
  const entry = await withRegister(fleet, async (register) => {
    await register.lock(name);
    const { recipe, original, fallback, limits = {} } = await plan(register, options);
    const before = await register.find(name);
    if (before?.stage === "ready") {
      if (!isDeepStrictEqual(optionsOf(before.recipe), recipe)) {
        throw cliErrors.error(
          "refused",
          `${name} exists, and was made with other options: choose another name`,
        );
      }
      say(`${name} exists already, and stays as it is.`);
      return before;
    }
    if (before !== undefined) {
      await (await clusters()).removeCluster(register, before);
    }
    const spare = await register.write(async () => {
      const first = (fresh ? [] : await register.spares(recipe)).find(
        ({ digest = null }) => original !== undefined || digest === digestOfEmpty(fleet, recipe),
      );
      return first && { ...first, name };
    });
    const make = async (from: Original | undefined): Promise<Entry> =>
      (await clusters()).makeCluster(register, { name, recipe, limits }, from);
    return (
      spare ??
      make(original).catch(async (error: unknown) => {
        if (fallback === undefined || (await register.find(name)) !== undefined) {
          throw error;
        }
        say(`The kept data can't be used (${messageOf(error)}). The backups have the same commits.`);
        return make(fallback);
      })
    );
  });
  const described = describe(fleet, entry);
  say(
    `${name} is ready, with ${counted(entry.seats.length, "node")}: ${entry.seats.map(({ host }) => host).join(", ")}`,
  );
  if (entry.seats.length === 1) {
    say(
      "ONE COPY: it has no failover, and a lost disk loses acknowledged commits. For data that matters, use --nodes 3.",
    );
  }
  note(`  ${described.url}`);
  if (fleet.names.length === 0 && fleet.hosts.length > 1) {
    note(`This names one gateway. For a string that survives its host: quorate fleet url ${name} --all`);
  }
  return described;
}

export function branch(original: string, name: string | undefined, options: CreateOptions) {
  if (options.at !== undefined) {
    momentOf(options.at, Date.now());
  }
  return endingWithDoubts(() =>
    create(name ?? `${original}-branch`, options, true, async (register) => {
      const nodes = options.nodes ?? (await register.ready(original)).recipe.nodes;
      return recipeOf(register, { ...options, nodes, template: original });
    }),
  );
}

const noBackups = (): Error =>
  cliErrors.error(
    "no_backups",
    "this fleet was made with --no-backup, so nothing can be restored from backups",
  );

/** It holds the dropped cluster, so its kept data stays until the command ends. */
async function originalsOf(
  register: Register,
  { cluster, recipe, at: droppedAt }: Dropped,
  at: string | undefined,
): Promise<Pick<Plan, "original" | "fallback">> {
  const { fleet } = register;
  const unfinished = await register.hold(cluster);
  if (unfinished?.stage === "dropping") {
    // A host that is away doesn't keep the others from archiving.
    await (await clusters())
      .removeCluster(register, unfinished)
      .catch((error: unknown) => say(messageOf(error)));
  }
  const kept = await register.kept(cluster);
  const backups = { cluster, recipe, seats: [] };
  if (kept === undefined || at !== undefined) {
    if (fleet.backup === undefined) {
      throw noBackups();
    }
    const moment = at === undefined ? undefined : parseMoment(at, Date.now());
    const hasEnded = at === "now" || (moment !== undefined && moment >= droppedAt.getTime() * 1000);
    const warning = hasEnded && kept !== undefined ? warningAtEnd(kept) : undefined;
    if (warning !== undefined) {
      warn(warning);
    }
    return { original: { ...backups, hasEnded } };
  }
  const source = await (await import("./dropped.ts")).findSource(fleet, cluster, kept);
  if (source.kind === "refused") {
    throw cliErrors.error(fleet.backup === undefined ? "no_backups" : "refused", source.why);
  }
  if (source.warning !== undefined) {
    warn(source.warning);
  }
  return source.kind === "backups"
    ? { original: backups }
    : { original: { ...backups, copy: source }, ...(kept.segment !== undefined && { fallback: backups }) };
}

/** A dropped database comes back as a new cluster. `from`: its name, or that of its cluster. */
export async function restore(
  from: string,
  name: string | undefined,
  options: CreateOptions & { readonly yes?: boolean },
) {
  const { at, nodes } = options;
  if (at !== undefined) {
    momentOf(at, Date.now());
  }
  const fleet = openFleet(options);
  if (from === registerClusterName) {
    if (fleet.backup === undefined) {
      throw noBackups();
    }
    if ((name ?? at ?? nodes) !== undefined) {
      throw bad("the fleet's own cluster is restored as it last was: leave out the name, --at and --nodes");
    }
    const { restoreRegister } = await import("./restore-register.ts");
    return alone(options, (now) => restoreRegister(now, options.yes === true));
  }
  const old = (await withRegister(fleet, (register) => register.dropped())).find(
    (each) => each.name === from || each.cluster === from,
  );
  if (old === undefined) {
    throw cliErrors.error(
      "no_cluster",
      `no database ${from} was dropped: see "quorate fleet list --dropped". For one that exists, use "quorate branch --at"`,
    );
  }
  const { cluster, limits } = old;
  const { at: _, ...kept } = optionsOf(old.recipe);
  const recipe = { ...kept, nodes: nodes ?? kept.nodes, from: cluster, ...(at !== undefined && { at }) };
  return create(name ?? old.name, options, true, async (register) => ({
    recipe,
    limits,
    ...(await originalsOf(register, old, at)),
  }));
}

/** Makes or removes spares of one recipe, until there are so many. `tend` keeps it so. */
export function spares(count: number, options: CreateOptions) {
  return withRegister(openFleet(options), async (register) => {
    await register.lock(sparesLock);
    const { recipe } = await recipeOf(register, options);
    for (const entry of await register.all()) {
      if (entry.name === null && entry.stage !== "ready") {
        await (await clusters()).removeUnfinished(register, entry);
      }
    }
    await (await import("./spares.ts")).refill(register, { recipe, count });
    // Not earlier: `tend` would try a recipe that can't work for ever.
    await register.putStock({ recipe, count });
    say(`${counted(count, "spare")} of this kind`);
    return { spares: count, recipe };
  });
}

export function drop(name: string, options: FleetOption & { readonly yes?: boolean }) {
  if (options.yes !== true) {
    throw bad(`this ends all sessions of ${name}, and stops its nodes for good: add --yes`);
  }
  return withRegister(openFleet(options), async (register) => {
    await register.lock(name);
    const entry = await register.find(name);
    if (entry === undefined && !(await register.dropped()).some((each) => each.name === name)) {
      throw bad(`the fleet has no database ${name}: see "quorate fleet list"`);
    }
    const { checkUpgradeWindow, greetHosts } = await import("./orders.ts");
    checkUpgradeWindow(await greetHosts(register.fleet));
    if (
      entry?.stage === "ready" &&
      (await (await clusters()).runsWorkflow(clusterIn(register.fleet, entry)))
    ) {
      throw cliErrors.error(
        "refused",
        `${name} is being imported, and its slot would fill the old server's disk: first run "quorate workflow cancel --tenant ${name}", or complete it`,
      );
    }
    if (entry !== undefined) {
      const itsSpare = async () =>
        (await register.all()).find((each) => each.name === null && each.recipe.from === entry.cluster);
      if ((await itsSpare()) !== undefined) {
        await register.lock(sparesLock);
        await (await import("./spares.ts")).removeSpares(register, itsSpare);
      }
      await (await clusters()).removeCluster(register, entry);
    }
    say(entry === undefined ? `${name} was dropped before.` : `${name} is dropped.`);
    const kept = entry && (await register.kept(entry.cluster));
    if (entry !== undefined && kept !== undefined) {
      dropLines(name, entry.cluster, kept, register.fleet.backup !== undefined).forEach(say);
    }
    return { dropped: entry?.cluster ?? null, kept: kept ?? null };
  });
}

const limitsText = (limits: Entry["limits"]): string =>
  Object.entries(limits)
    .map((pair) => pair.join("="))
    .join(" ") || "default";

export function limit(name: string, options: FleetOption & Entry["limits"] & { readonly reset?: boolean }) {
  const wanted = z.object(tenantLimits).partial().safeParse(options);
  if (!wanted.success) {
    throw bad(wanted.error.issues.map(({ path, message }) => `--${path.join("")}: ${message}`).join("; "));
  }
  return withRegister(openFleet(options), async (register) => {
    const { limits } = await register.write(async () => {
      const entry = await register.ready(name);
      return { ...entry, limits: { ...(options.reset !== true && entry.limits), ...wanted.data } };
    });
    say(`limits of ${name} at each gateway: ${limitsText(limits)}`);
    return { limits };
  });
}

export async function listDropped(options: FleetOption) {
  const dropped = await withRegister(openFleet(options), (register) => register.dropped());
  const rows = dropped.map(({ name, cluster, at, kept }) => [
    name,
    cluster,
    at.toISOString(),
    kept === undefined ? "no" : keptText(kept),
  ]);
  say(formatTable([["DATABASE", "CLUSTER", "DROPPED", "DATA KEPT"], ...rows]).join("\n"));
  return { dropped };
}

export async function list(options: FleetOption) {
  const fleet = openFleet(options);
  const entries = await withRegister(fleet, (register) => register.all());
  const sleeps = await (await import("./orders.ts")).askWhoSleeps(fleet);
  const databases = entries.map((entry) => ({ ...entry, suspended: sleeps(entry) }));
  const rows = databases.map(({ name, cluster, stage, suspended, seats, limits }) => [
    name ?? "(spare)",
    cluster,
    stage,
    { true: "yes", false: "no", null: "?" }[`${suspended}` as const],
    seats.map(({ host }) => host).join(","),
    limitsText(limits),
  ]);
  note(formatTable([["DATABASE", "CLUSTER", "STAGE", "SUSPENDED", "HOSTS", "LIMITS"], ...rows]).join("\n"));
  return { databases };
}

const find = (fleet: Fleet, name: string): Promise<Entry> =>
  withRegister(fleet, (register) => register.ready(name));

export async function url(name: string, options: FleetOption & { readonly all?: boolean }) {
  const fleet = openFleet(options);
  const entry = await find(fleet, name);
  const { secrets, isKnown } = await (await clusters()).presentSecrets(fleet, entry);
  if (!isKnown) {
    warn("No node has told the password. This is the first one, which is wrong if it was changed.");
  }
  return describe(fleet, entry, options.all, secrets.app);
}

export async function show(name: string, options: FleetOption) {
  return withVerdicts(await takePicture(await findTenant(name, options)));
}

/** Returns psql's exit code. */
export async function psql(name: string, args: readonly string[], options: FleetOption): Promise<number> {
  const cluster = await findTenant(name, options);
  await (await clusters()).wake(cluster);
  return (await import("@quorate/control/access/connect.ts")).psql(cluster, { superuser: true }, args);
}

export async function change(how: "suspend" | "wake", name: string, options: FleetOption) {
  const fleet = openFleet(options);
  await (await clusters())[how](clusterIn(fleet, await find(fleet, name)));
  say(`${name} ${how === "wake" ? "runs" : "is suspended"}.`);
  return { done: true };
}
