/** quorate doctor */
import { messageOf } from "@quorate/common";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { describeAll, grpcAddress } from "../deployment/observe.ts";
import { statusOfShards } from "../shards/status.ts";
import { securityNotes } from "../status/postgres-security.ts";
import { status } from "../status/status.ts";
import {
  connectionFindings,
  extensionFindings,
  gapFinding,
  leakFindings,
  lockFindings,
  queryFindings,
  relationFindings,
  tenantFindings,
  vacuumFindings,
} from "./findings.ts";
import { joinSessions } from "./join-sessions.ts";
import type { Coverage, DoctorResult, Finding, Gap } from "./live-types.ts";
import { locksOf } from "./locks.ts";
import { queriesOf, tenantsOf } from "./queries.ts";
import { figuresOfFollower, readRelations } from "./relations.ts";
import { sessionsOf } from "./sessions.ts";
import { homeOf, takeSnapshot } from "./snapshot.ts";
import { gapsToldBy, statusFindings } from "./status-findings.ts";
import { fetchUsage } from "./usage.ts";
import { vacuumOf } from "./vacuum.ts";

type Examined = Partial<Coverage> & {
  readonly findings: readonly Finding[];
  /** The gaps that these findings explain. */
  readonly told?: readonly Pick<Gap, "kind" | "name">[];
};

const bundlesTimeoutMs = 3_000;

const severities: readonly Finding["severity"][] = ["critical", "warning", "notice"];

/** Among findings of one severity, what clients experience comes first, and then causes before their effects. */
const causesFirst = ["clients", "leader", "locks", "leak", "pool"];
/** The finding about a pile-up tells these, too. */
const effectsOfPileUp = ["pool", "writers"];

async function examineInside(home: Deployment, hideLiterals: boolean | undefined): Promise<Examined> {
  const snapshot = await takeSnapshot(home);
  const relations = await readRelations(snapshot, {});
  const all = joinSessions(snapshot, hideLiterals);
  const sessions = sessionsOf(all, snapshot, { limit: all.length });
  const vacuum = vacuumOf(snapshot, all, relations);
  const findings = [
    ...lockFindings(locksOf(all, snapshot)),
    ...leakFindings(sessions),
    ...connectionFindings(sessions),
    ...vacuumFindings(vacuum),
    ...relationFindings(relations, Date.now()),
  ];
  return { findings, gaps: vacuum.gaps, suspended: snapshot.suspended };
}

async function examineStatus(home: Deployment): Promise<Examined> {
  const [seen, described] = await Promise.all([
    home.file.shards === undefined ? status(home) : statusOfShards(home),
    describeAll(home),
  ]);
  // The fixed release of PostgreSQL may not be packaged yet, and a script must not page anybody until then.
  return {
    findings: statusFindings(seen, securityNotes(described.map(({ versions }) => versions.postgres))),
    told: gapsToldBy(seen),
  };
}

/** All shards have the same extensions. This gives only notices, so a node that can't tell is no gap. */
async function examineExtensions({ file }: Deployment): Promise<Examined> {
  const asked = await Promise.allSettled(
    file.nodes.map(async (node) => manage(grpcAddress(node), "bundles", {}, bundlesTimeoutMs)),
  );
  const bundles = asked.flatMap((each) => (each.status === "fulfilled" ? each.value.bundles : []));
  return { findings: extensionFindings(bundles.flatMap(({ contents }) => contents?.warnings ?? [])) };
}

/** A node that doesn't answer is a gap of the other checks, and one that has only restarted is no problem. */
async function examineQueries(home: Deployment, hideKeys = false): Promise<Examined> {
  const last = 60_000;
  const usage = await fetchUsage(home, last);
  return {
    findings: [
      ...queryFindings(queriesOf(usage, { last })),
      ...tenantFindings(tenantsOf(usage, { last, hideKeys })),
    ],
    gaps: usage.gaps.filter(({ kind }) => kind === "gateway"),
  };
}

/** Says each thing once, and puts the most urgent first. */
export function ranked(found: readonly Finding[]): Finding[] {
  const rank = ({ severity, check }: Finding): number =>
    10 * severities.indexOf(severity) +
    (causesFirst.includes(check) ? causesFirst.indexOf(check) : causesFirst.length);
  // One writer that is stuck is critical too, and the finding about its lock says more.
  const blocking = found.some(({ check }) => check === "writers")
    ? found.find(({ check }) => check === "locks")
    : undefined;
  const all = found.map((each): Finding => (each === blocking ? { ...each, severity: "critical" } : each));
  const hasPileUp = all.some(({ check, severity }) => check === "locks" && severity === "critical");
  // If the sessions show a full pool too, their finding is the last one, and names the client.
  const pool = all.findLast(({ check }) => check === "pool");
  return all
    .filter((each) => each.check !== "pool" || each === pool)
    .filter(({ check }) => !(hasPileUp && effectsOfPileUp.includes(check)))
    .sort((a, b) => rank(a) - rank(b));
}

/** A gap gets a finding of its own, unless another finding gives its cause. Pure. */
export function reportOf(results: readonly Examined[]): DoctorResult {
  const keyOf = ({ kind, name }: Pick<Gap, "kind" | "name">): string => `${kind} ${name}`;
  const gaps = [
    ...new Map(results.flatMap(({ gaps = [] }) => gaps).map((gap) => [keyOf(gap), gap])).values(),
  ];
  const found = results.flatMap(({ findings }) => findings);
  const told = new Set(results.flatMap(({ told = [] }) => told).map(keyOf));
  const lacksNode = found.some(({ check }) => check === "leader" || check === "node");
  const untold = gaps.filter(
    (gap) => !told.has(keyOf(gap)) && !(lacksNode && gap.reason === figuresOfFollower),
  );
  return {
    gaps,
    suspended: results.some(({ suspended }) => suspended === true),
    findings: ranked([...found, ...untold.map(gapFinding)]),
  };
}

/** It always covers all shards. A check that fails is a gap, and doesn't hide what the others have found. */
export async function doctor(
  cluster: Deployment,
  { hideLiterals }: { readonly hideLiterals?: boolean },
): Promise<DoctorResult> {
  const home = await homeOf(cluster);
  const checks = {
    status: examineStatus(home),
    sessions: examineInside(home, hideLiterals),
    queries: examineQueries(home, hideLiterals),
    extensions: examineExtensions(home),
  };
  const results = await Promise.all(
    Object.entries(checks).map(([name, check]) =>
      check.catch(
        (error: unknown): Examined => ({
          findings: [],
          gaps: [{ kind: "check", name, reason: messageOf(error) }],
        }),
      ),
    ),
  );
  return reportOf(results);
}
