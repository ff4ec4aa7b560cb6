/** The check that comes before every adoption. It says what it finds, and returns what the new cluster takes along. */
import { formatBytes, messageOf } from "@quorate/common";
import { withBundles } from "@quorate/config/bundles/list.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { z } from "zod";
import { sayFindings } from "../import/findings.ts";
import { counted, say } from "../report.ts";
import { postgresPrograms } from "../upgrades/installation.ts";
import { accessRules } from "./access-rules.ts";
import { carriedSettings, defaultsInForce } from "./carried-settings.ts";
import { judgeStandbys } from "./closing.ts";
import { type Facts, readFacts } from "./facts.ts";
import {
  blocks,
  freeAppName,
  judgeLogins,
  judgeLosses,
  judgeNames,
  judgeSlotLimit,
  judgeStandbyNames,
  listed,
} from "./findings.ts";
import { blocked, type Primary } from "./primary.ts";
import { tryHere } from "./trial.ts";

export const planSchema = z.object({
  major: z.int(),
  bytes: z.number(),
  /** The name of the cluster's built-in role and database. */
  app: z.string(),
  settings: z.record(z.string(), z.union([z.string(), z.number(), z.boolean()])),
  access: z.array(z.unknown()),
  bundles: z.array(z.object({ name: z.string(), sha256: z.string(), file: z.string() })),
});

export type Plan = z.infer<typeof planSchema>;

export type CheckOptions = {
  /** The server's address or directory. */
  readonly where: string;
  readonly isRunning: boolean;
  readonly acceptsLoss: boolean;
  /** What the caller has found. */
  readonly more: readonly Finding[];
  /** It says only its findings, and not what comes along. */
  readonly isBrief?: boolean;
};

/** Throws if something blocks the adoption. */
export async function check(
  facts: Facts,
  { where, isRunning, acceptsLoss, more, isBrief = false }: CheckOptions,
): Promise<Plan> {
  const { build, bytes, names, configErrors } = facts;
  const count = counted(names.filter((name) => !/^template[01]$/.test(name)).length, "database");
  say(`${where}: PostgreSQL ${build.version}, ${count}, ${formatBytes(bytes)}`);
  const major = Math.floor(build.number / 10_000);
  const app = freeAppName(facts);
  const wanted = await carriedSettings({ ...defaultsInForce(facts), ...facts.settings });
  const trial = await tryHere(facts, wanted, await postgresPrograms(major));
  const rules = accessRules(facts.hba, [app, "quorate_monitor"]);
  const findings = [
    ...more,
    ...trial.findings,
    ...judgeNames(facts),
    ...judgeLogins(facts, isRunning),
    ...(isRunning ? judgeStandbyNames(facts) : []),
    ...judgeSlotLimit(facts),
    ...rules.findings,
    ...blocks(
      configErrors.length > 0,
      "configuration",
      `Its settings can't be read: ${listed(configErrors)}.`,
    ),
    ...judgeLosses(facts, isRunning, acceptsLoss),
  ];
  const left = Object.keys(facts.settings).filter((name) => !Object.hasOwn(trial.settings, name));
  if (!isBrief) {
    say(`settings that come along: ${Object.keys(trial.settings).join(", ") || "none"}`);
    say(`settings that the nodes choose themselves: ${left.sort().join(", ") || "none"}`);
    say(`access rules from pg_hba.conf: ${rules.access.length - 1}`);
  }
  sayFindings(findings.toSorted((a, b) => a.level.localeCompare(b.level)));
  const blocking = findings.filter(({ level }) => level === "blocks").length;
  if (blocking > 0) {
    throw blocked(
      `${where} can't be adopted yet: fix the ${counted(blocking, "problem")} above. Nothing was changed`,
    );
  }
  const bundles = [...trial.bundles];
  const settings = withBundles(
    trial.settings,
    bundles.map(({ name, sha256 }) => ({ name, major, sha256 })),
  );
  return { major, bytes, app, settings, access: rules.access, bundles };
}

export async function checkPrimary(primary: Primary, acceptsLoss: boolean, isBrief = true): Promise<Plan> {
  const { address, sql } = primary;
  using replication = sql.with({ replication: "true" });
  const refusal = await replication.query("IDENTIFY_SYSTEM").then(() => undefined, messageOf);
  replication.end();
  const more = blocks(
    refusal !== undefined,
    "replication",
    `It refuses a replication connection: ${refusal}.`,
    'Give this role a line for the database "replication" in pg_hba.conf, with the addresses of all new machines.',
  );
  more.push(...(await judgeStandbys(primary)));
  return check(await readFacts(sql), { where: address, isRunning: true, acceptsLoss, more, isBrief });
}

/** The copy may have taken hours, so the primary may have got slots, unlogged rows, roles or clients since the check. */
export async function checkAgain({ address, sql }: Primary, acceptsLoss: boolean): Promise<void> {
  const facts = await readFacts(sql);
  const found = [
    ...judgeNames(facts),
    ...judgeLogins(facts, true),
    ...judgeStandbyNames(facts),
    ...judgeLosses(facts, true, acceptsLoss),
  ].filter(({ level }) => level === "blocks");
  if (found.length > 0) {
    sayFindings(found);
    throw blocked(`${address} has changed since the check: fix what is listed above. It is still open`);
  }
}
