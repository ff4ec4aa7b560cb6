/**
 * All that could be done next, the most urgent first. The operator takes one step, and looks again. It passes over a
 * step that has just failed, so a wrong setting never holds up a repair. So each step must be safe by itself.
 */

import { rulesetFor } from "@quorate/config/policy-text.ts";
import { maxShards } from "@quorate/config/topology.ts";
import { policyText } from "@quorate/control/declared/plan.ts";
import { backupPrint, hasGrown, runs, type Shard, shardCountOf, withDone, withShard } from "../roster.ts";
import { restoredNumbers, settingsOf, whyNotPolicy } from "./accept.ts";
import { declaredSteps } from "./declared.ts";
import {
  cohortOf,
  type Facts,
  factsOf,
  isWell,
  isWhole,
  type LeaderFacts,
  lateLeaderText,
  type Step,
  type Steps,
  wait,
} from "./facts.ts";
import { beforeDrain, deadPods, rolling } from "./pods.ts";
import { preferring } from "./preference.ts";
import { founding, seating } from "./seats.ts";
import { asIfAwake, idleTime, wakingFor } from "./sleep.ts";

function policyState({ roster }: Facts, { ruleset }: LeaderFacts): "in force" | "possible" | "impossible" {
  const { policy } = roster.spec;
  if (whyNotPolicy(policy, ruleset.cohort) !== undefined) {
    return "impossible";
  }
  return policyText(rulesetFor(policy, ruleset.cohort, 1)) === policyText(ruleset) ? "in force" : "possible";
}

/** It has its nodes and its policy. */
function isComplete(facts: Facts, shard: Shard): boolean {
  const leader = facts.leaders.get(shard.name);
  const counting = shard.nodes.filter(({ id }) => cohortOf(facts, shard).includes(id));
  return (
    leader !== undefined &&
    new Set(counting.map(({ seat }) => seat)).size >= facts.roster.spec.nodes &&
    policyState(facts, leader) === "in force"
  );
}

function* ofShard(facts: Facts, shard: Shard): Steps {
  if (shard.stage === "founding") {
    return yield* founding(facts, shard);
  }
  yield* deadPods(facts, shard);
  const leader = facts.leaders.get(shard.name);
  if (leader === undefined) {
    return;
  }
  const { major } = leader;
  if (major !== facts.roster.major && shard === facts.roster.shards[0]) {
    return yield {
      reason: "Version",
      text: `The data is of PostgreSQL ${major}`,
      note: (roster) => ({ ...roster, major }),
    };
  }
  if (shard.stage === "joined") {
    yield* preferring(facts, shard, leader);
  }
  yield* beforeDrain(facts, shard, leader.id);
  const { policy, nodes } = facts.roster.spec;
  if (policyState(facts, leader) === "possible" && cohortOf(facts, shard).length >= nodes) {
    const action = { kind: "operation", name: "policy set", input: { policy }, shard: shard.name } as const;
    yield { reason: "ChangingPolicy", text: `Changing the policy of ${shard.name} to ${policy}`, action };
  }
  yield* seating(facts, shard, leader);
}

/** For its first other shard, home's pods need the list of shards, and its Postgres needs prepared transactions. */
function isHomeReady(facts: Facts): boolean {
  const [home, ...others] = facts.roster.shards.filter(({ stage }) => stage === "joined");
  if (home === undefined || others.length > 0 || !hasGrown(facts.roster)) {
    return true;
  }
  const leader = facts.leaders.get(home.name);
  return (
    leader?.isSettingUnfinished === false &&
    leader.settings["max_prepared_transactions"] !== undefined &&
    home.nodes.every(({ id }) => factsOf(facts, id).pod?.isOutdated !== true)
  );
}

/** Home's pods restart for the list of shards. If the setting is stored before, Postgres needs no second restart for it. */
function* beforeHomeRestarts(facts: Facts): Steps {
  const { roster, leaders } = facts;
  const [home] = roster.shards;
  const leader = home && leaders.get(home.name);
  if (home === undefined || leader === undefined || !hasGrown(roster) || !isWhole(facts, home)) {
    return;
  }
  const name = "max_prepared_transactions";
  const value = settingsOf(roster.spec)[name] ?? "0";
  const isBusy =
    leader.isSettingUnfinished ||
    leader.jobs.some(({ state }) => state === "running" || state === "interrupted");
  const willRestart = home.nodes.some(({ id }) => factsOf(facts, id).pod?.isOutdated);
  if (willRestart && !isBusy && Number(leader.settings[name] ?? 0) < Number(value)) {
    yield {
      reason: "Settings",
      text: `Storing ${name} = ${value} for the restart of ${home.name}`,
      action: { kind: "storeSettings", shard: home.name, settings: { [name]: value } },
    };
  }
}

/** The roster keeps the number, so that the new shards stay when growth is switched off or home has no leader. */
function* automaticGrowth({ roster, leaders }: Facts, shards: readonly Shard[]): Steps {
  const { spec, grownTo } = roster;
  const wanted = leaders.get(shards[0]?.name ?? "")?.wantedShards;
  const next = shardCountOf(roster) + 1;
  if (spec.shards !== undefined && wanted === next && next <= maxShards) {
    yield {
      reason: "Growing",
      text: `Automatic growth asks for ${wanted} shards`,
      note: (before) => ({ ...before, grownTo: wanted }),
    };
  } else if (grownTo !== undefined && grownTo <= (spec.shards ?? 1)) {
    yield {
      reason: "Growing",
      text: "The spec now counts the shards that automatic growth has added",
      note: ({ grownTo: _, ...rest }) => rest,
    };
  }
}

function* shardCount(facts: Facts, shards: readonly Shard[]): Steps {
  const { spec, lastShard } = facts.roster;
  const last = shards.at(-1);
  const fresh = shards.filter(({ stage }) => stage !== "joined");
  if (last === undefined || shards.length < shardCountOf(facts.roster)) {
    const home = spec.shards === undefined ? facts.name : lastShard === 0 ? spec.restore?.home : undefined;
    const restored = home === undefined ? restoredNumbers(spec).find((each) => each > lastShard) : undefined;
    const number = restored ?? lastShard + 1;
    const name = home ?? `s${number}`;
    const shard: Shard = { name, stage: "founding", lastNumber: 0, nodes: [] };
    yield {
      reason: "Founding",
      text: `Making ${name}`,
      note: (roster) => ({ ...roster, lastShard: number, shards: [...roster.shards, shard] }),
    };
  } else if (shards.length > shardCountOf(facts.roster)) {
    const gone = { stage: "gone" } as const;
    yield {
      reason: "RemovingShard",
      text: `Removing the shard ${last.name}`,
      // The command refuses while the shard has rows.
      ...(runs(last) && { action: { kind: "operation", name: "shard remove", input: { name: last.name } } }),
      note: (roster) =>
        withShard(roster, last, { ...gone, nodes: last.nodes.map((node) => ({ ...node, ...gone })) }),
    };
  } else if (fresh.length > 0 && fresh.every((shard) => isComplete(facts, shard)) && isHomeReady(facts)) {
    const names = fresh.map(({ name }) => name);
    yield {
      reason: "Complete",
      text: `Putting ${names.join(", ")} to work`,
      ...(spec.shards !== undefined && {
        action: { kind: "operation", name: "shard join", input: { names } },
      }),
      note: (roster) => fresh.reduce((each, shard) => withShard(each, shard, { stage: "joined" }), roster),
    };
  }
}

const backupAccess = (print: string): Step => ({
  reason: "BackupAccess",
  text: "Writing the secret that a restore needs. Keep a copy of it outside Kubernetes",
  action: { kind: "saveBackupAccess" },
  note: (roster) => withDone(roster, "backup", print),
});

/** What needs every node with the present spec. */
function* afterRolling({ roster }: Facts): Steps {
  const { spec, done, major } = roster;
  if (spec.backup !== undefined && done["backup"] !== backupPrint(roster)) {
    yield backupAccess(backupPrint(roster));
  }
  const { major: wanted = major } = spec.postgres;
  // A shard that is still being made would stay behind.
  if (wanted > major && roster.shards.every(({ stage }) => stage === "joined" || stage === "gone")) {
    yield {
      reason: "Upgrading",
      text: `Upgrading to PostgreSQL ${wanted}`,
      action: { kind: "operation", name: "cluster upgrade --in-place", input: { major: wanted } },
    };
  }
}

function* waits(facts: Facts, shard: Shard): Steps {
  const late = facts.lateLeaders?.get(shard.name);
  if (late !== undefined) {
    yield wait(lateLeaderText(late.id));
  }
  const unwell = shard.nodes.filter(({ stage, id }) => stage !== "gone" && !isWell(facts, shard, id));
  // The others may only wait for these.
  const causes = unwell.filter(({ id }) => ["silent", "broken"].includes(factsOf(facts, id).state));
  for (const { id } of causes.length > 0 && !facts.leaders.has(shard.name) ? causes : unwell.toReversed()) {
    const { pod, state, refusal } = factsOf(facts, id);
    const usual = {
      silent: shard.stage === "founding" ? "its volume is being prepared" : "it doesn't answer",
      broken: "its Postgres doesn't run",
      busy: "it doesn't follow a leader closely yet",
      suspended: "it is suspended",
      working: "it works, but isn't ready yet",
    };
    yield wait(`Waiting for ${id}: ${pod?.problem ?? refusal ?? usual[state]}`);
  }
}

export function* nextSteps(facts: Facts): Steps {
  if (!facts.sleepers?.size) {
    return yield* whileAwake(facts);
  }
  for (const shard of facts.roster.shards.filter(runs)) {
    yield* deadPods(facts, shard);
  }
  yield* wakingFor(whileAwake(asIfAwake(facts)));
}

function* whileAwake(facts: Facts): Steps {
  const { roster, leaders, nodes } = facts;
  const shards = roster.shards.filter(({ stage }) => stage !== "gone");
  for (const shard of shards) {
    yield* ofShard(facts, shard);
  }
  yield* automaticGrowth(facts, shards);
  yield* shardCount(facts, shards);
  const joined = shards.filter(({ stage }) => stage === "joined");
  const areLed = joined.length > 0 && joined.every(({ name }) => leaders.has(name));
  if (areLed && !roster.isOpen) {
    yield { reason: "Open", text: "Starting the gateways", note: (each) => ({ ...each, isOpen: true }) };
  }
  if (areLed) {
    yield* declaredSteps(facts, joined, ["role", "database", "rest"]);
  }
  yield* beforeHomeRestarts(facts);
  // Pods first: a setting may need their new memory, or a library of their new image.
  yield* rolling(facts);
  const areCurrent = [...nodes.values()].every(({ pod }) => pod?.isOutdated !== true);
  if (areLed && areCurrent) {
    yield* declaredSteps(facts, joined, ["logins", "login"]);
  }
  if (areLed && areCurrent && !facts.hasBackupSecret && roster.done["backup"] === backupPrint(roster)) {
    yield backupAccess(backupPrint(roster));
  }
  if (areLed && areCurrent && joined.every((shard) => isWhole(facts, shard))) {
    yield* declaredSteps(facts, joined, ["extension", "setting"]);
    yield* afterRolling(facts);
    yield* idleTime(facts);
  }
  for (const shard of shards) {
    yield* waits(facts, shard);
  }
}
