/** quorate doctor */
import { messageOf } from "@quorate/common";
import type { Deployment } from "../deployment/deployment.ts";
import { statusOfShards } from "../shards/status.ts";
import { status } from "../status/status.ts";
import {
  connectionFindings,
  gapFinding,
  leakFindings,
  lockFindings,
  relationFindings,
  vacuumFindings,
} from "./findings.ts";
import { joinSessions } from "./join-sessions.ts";
import type { Coverage, DoctorResult, Finding } from "./live-types.ts";
import { locksOf } from "./locks.ts";
import { readRelations } from "./relations.ts";
import { sessionsOf } from "./sessions.ts";
import { homeOf, takeSnapshot } from "./snapshot.ts";
import { statusFindings } from "./status-findings.ts";
import { vacuumOf } from "./vacuum.ts";

type Examined = Partial<Coverage> & { readonly findings: readonly Finding[] };

const severities: readonly Finding["severity"][] = ["critical", "warning", "notice"];

/** Among findings of one severity, causes come before their effects. */
const causesFirst = ["leader", "locks", "leak", "pool"];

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
  return {
    findings: statusFindings(await (home.file.shards === undefined ? status(home) : statusOfShards(home))),
  };
}

/** It always covers all shards. A check that fails is a gap, and doesn't hide what the others have found. */
export async function doctor(
  cluster: Deployment,
  { hideLiterals }: { readonly hideLiterals?: boolean },
): Promise<DoctorResult> {
  const home = await homeOf(cluster);
  const checks = { status: examineStatus(home), sessions: examineInside(home, hideLiterals) };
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
  const gaps = [
    ...new Map(
      results.flatMap(({ gaps = [] }) => gaps).map((gap) => [`${gap.kind} ${gap.name}`, gap]),
    ).values(),
  ];
  const rank = ({ severity, check }: Finding): number =>
    10 * severities.indexOf(severity) +
    (causesFirst.includes(check) ? causesFirst.indexOf(check) : causesFirst.length);
  const findings = [...results.flatMap((each) => each.findings), ...gaps.map(gapFinding)];
  return {
    gaps,
    suspended: results.some(({ suspended }) => suspended === true),
    findings: findings.sort((a, b) => rank(a) - rank(b)),
  };
}
