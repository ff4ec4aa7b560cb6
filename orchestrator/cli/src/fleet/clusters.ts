/** Makes and removes a fleet's clusters. No client has seen a half-made one, so it is removed, never continued. */
import { randomBytes, randomInt } from "node:crypto";
import { createLogger } from "@quorate/common";
import type { Seat } from "@quorate/config/host-config.ts";
import { cohortIds } from "@quorate/consensus";
import { CohortSession } from "@quorate/orchestrator/shell/cohort-session.ts";
import { suspendCluster, wakeCluster } from "@quorate/orchestrator/shell/sleep.ts";
import { bringUp } from "../bring-up.ts";
import type { OpenCluster } from "../cluster/files.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { archiveNow } from "../restore.ts";
import { askLeader, grpcAddress, leaderNode } from "../sightings.ts";
import { say } from "../voice.ts";
import { clusterIn, type Fleet, type Seated, secretsOf } from "./fleet-file.ts";
import { momentOf } from "./moment.ts";
import { hostsAway, type Order, order } from "./orders.ts";
import { place, type Wish } from "./placement.ts";
import type { Entry, Recipe, Register } from "./register.ts";

async function inSession(
  { file }: OpenCluster,
  work: (session: CohortSession) => Promise<unknown>,
): Promise<void> {
  const log = createLogger({ name: "cli", level: "silent" });
  const session = new CohortSession({ addresses: file.nodes.map(grpcAddress), log });
  try {
    await session.hear((statuses) => statuses.length > file.nodes.length / 2);
    await work(session);
  } finally {
    session.close();
  }
}

export const wake = (cluster: OpenCluster) => inSession(cluster, (session) => wakeCluster(session));
export const suspend = (cluster: OpenCluster) =>
  inSession(cluster, (session) => suspendCluster(session, false));

/** Returns when all nodes count. The first seat gets the data of `origin`. */
export async function found(
  fleet: Fleet,
  seated: Seated,
  { origin, ...rest }: Pick<Order<"make">, "origin" | "settings">,
): Promise<void> {
  const { cluster, seats } = seated;
  const secrets = secretsOf(fleet, cluster);
  for (const [at, { host, slot }] of seats.entries()) {
    const said = await order(fleet, host, "make", {
      ...rest,
      cluster,
      slot,
      secrets,
      ...(at === 0 && { origin }),
    });
    if (said !== "") {
      say(said);
    }
    betweenSteps();
  }
  const open = clusterIn(fleet, seated);
  await bringUp(open, () => undefined);
  // It also returns when a node is late. Then the first node alone would acknowledge commits.
  await inSession(open, (session) => {
    const allCount = () =>
      session.observation().rulesets.every((each) => cohortIds(each).length >= seats.length);
    return session.require(
      `all nodes of ${cluster} to count`,
      () => (session.observation().rulesets.length > 0 && allCount()) || undefined,
      30_000,
    );
  });
  betweenSteps();
}

async function originOf(fleet: Fleet, original: Entry, at: string | undefined) {
  const { cluster } = original;
  const open = clusterIn(fleet, original);
  if (at === undefined) {
    await wake(open);
    return { first: (await leaderNode(open)).id, origin: { kind: "leader", cluster } as const };
  }
  const time = momentOf(at, Date.now());
  await wake(open).catch(() => undefined); // a broken original is a good reason for a branch
  await archiveNow(open);
  return {
    origin: { kind: "backup", cluster, time, cipherKey: secretsOf(fleet, cluster).cipherKey } as const,
  };
}

async function seatsFor(register: Register, wish: Wish): Promise<Seat[]> {
  const seats = place(register.fleet.hosts, await register.taken(), wish);
  if (typeof seats === "string") {
    const away = wish.away?.length ? `start ${wish.away.join(", ")}, ` : "";
    throw cliErrors.error("refused", `${seats}: ${away}add a host, or drop a database`);
  }
  return seats;
}

export async function makeCluster(
  register: Register,
  name: string | null,
  recipe: Recipe,
  original?: Entry,
): Promise<Entry> {
  const { fleet } = register;
  const away = await hostsAway(
    fleet,
    fleet.hosts.map(({ id }) => id),
  );
  const source = original && (await originOf(fleet, original, recipe.at));
  const wish = { nodes: recipe.nodes, first: source?.first, away, spin: randomInt(recipe.nodes) };
  const cluster = `c${randomBytes(8).toString("hex")}`;
  const entry = await register.write<Entry>(async () => ({
    cluster,
    name,
    stage: "making",
    recipe,
    limits: {},
    seats: await seatsFor(register, wish),
  }));
  try {
    await found(fleet, entry, {
      settings: recipe.settings,

      origin: source?.origin,
    });
    // Not earlier: the first node would be suspended while the others copy it.
    if (recipe.idleSeconds > 0) {
      await askLeader(clusterIn(fleet, entry), "putSleep", { afterSeconds: recipe.idleSeconds });
    }
  } catch (error) {
    await removeCluster(register, entry).catch(() => undefined); // the next command about this name does it
    throw error;
  }
  return register.write<Entry>(() => ({ ...entry, stage: "ready" }));
}

/** First it leaves the map. Its seats are free only when every host has removed its node. */
export async function removeCluster(register: Register, entry: Entry): Promise<void> {
  await register.write(() => ({ ...entry, stage: "dropping" }));
  const { cluster, seats } = entry;
  const removals = seats.map(({ host }) => order(register.fleet, host, "remove", { cluster }));
  await Promise.allSettled(removals);
  await Promise.all(removals);
  betweenSteps();
  await register.forget(entry);
}
