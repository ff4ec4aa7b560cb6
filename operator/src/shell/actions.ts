/** Carries out the action of a step. Each one may be repeated. */
import { codeOf, messageOf } from "@quorate/common";
import { repositoryPlace } from "@quorate/config/cluster-backup.ts";
import { replacing } from "@quorate/config/logins-config.ts";
import { restConfigSchema } from "@quorate/config/rest-config.ts";
import { recordedLogins } from "@quorate/control/declared/schema.ts";
import type { Call } from "@quorate/control/operations/index.ts";
import { outcomeIn, resultOf } from "@quorate/control/worker.ts";
import type { Action } from "../decide/facts.ts";
import { isPauseNext } from "../decide/release.ts";
import { backupKey, suffixes } from "../names.ts";
import { kept } from "../objects/common.ts";
import { restSettings } from "../rest.ts";
import { hasGrown, recorded } from "../roster.ts";
import { type Database, failInOneLine } from "./database.ts";
import type { Observation } from "./observation.ts";
import { type OwnedObjects, secretOf, textsOf } from "./owned-objects.ts";
import { bindPasswordOf, restSecretsOf } from "./secrets.ts";

/** No repair waits longer behind an operation. Only those that restart nodes or join shards may take longer. */
const timeoutMs = 300_000;

/** It runs psql with what the cluster's servers say. Their owner must not get at the operator's token that way. */
async function inPod(
  call: Call<"shard join" | "shard remove">,
  { facts, nodePods }: Observation,
  { api }: OwnedObjects,
): Promise<unknown> {
  const pod = nodePods.get(facts.leaders.get(facts.roster.shards[0]?.name ?? "")?.id ?? "");
  if (pod === undefined) {
    throw new Error("no node leads the first shard");
  }
  const exec = (command: string[]) => api.exec(pod, command, 12 * timeoutMs);
  const { name, input } = call;
  const { stdout, stderr } = await exec(["quorate", "worker", JSON.stringify({ name, input, target: {} })]);
  const outcome = outcomeIn(stdout);
  if (outcome !== undefined) {
    return resultOf(outcome);
  }
  throw new Error(`"${name}" was interrupted in its pod. ${stderr.slice(-500)}`);
}

/** The record gets it, too, for "kubectl quorate rest token". */
async function applyRest(
  { facts: { roster } }: Observation,
  owned: OwnedObjects,
  database: Database,
): Promise<unknown> {
  const [{ rest }, home, secrets] = [roster.spec, roster.shards[0]?.name ?? "", restSecretsOf(owned)];
  if (rest === undefined) {
    return database.askLeader(home, "putRest", { settings: null });
  }
  if (secrets === undefined) {
    throw new Error("the gateways' secret lacks the password of REST");
  }
  const settings = restSettings(rest);
  const { user, database: served, anonRole } = restConfigSchema.parse(settings);
  const roles = [...rest.roles, ...(anonRole === undefined ? [] : [anonRole])];
  await database.perform(
    {
      name: "rest on --roles-only",
      input: { role: roles, set: [`user=${user}`, `database=${served}`], passwordFile: "-" },
    },
    { stdin: secrets.password, timeoutMs },
  );
  return database.askLeader(home, "putRest", { settings, secrets });
}

/** A shard that joins later gets them from home. */
async function applyLogins(
  { facts: { roster } }: Observation,
  owned: OwnedObjects,
  database: Database,
): Promise<void> {
  const logins = recordedLogins(roster.spec.logins, bindPasswordOf(owned));
  const shards = roster.shards.filter(({ stage }) => stage === "joined");
  for (const { name } of shards) {
    await database.askLeader(name, "checkLogins", logins.lines);
  }
  for (const { name } of shards.toReversed()) {
    await database.askLeader(name, "putLogins", replacing(logins));
  }
}

/** Returns undefined if the text is not what `quorate secret backup` prints. */
function placeIn(text: string | undefined): string | undefined {
  try {
    const { backup, cluster } = JSON.parse(text ?? "");
    return repositoryPlace(backup, cluster);
  } catch {
    return undefined;
  }
}

const mayChangeLeader: ReadonlySet<string> = new Set([
  "switchover",
  "cluster set",
  "cluster upgrade --in-place",
  "policy set",
  "node remove",
  "extension add",
  "extension update",
  "extension remove",
]);

const withConsent = <Of extends Call>(call: Of, { facts }: Observation): Of =>
  facts.roster.spec.acceptLoss === true && mayChangeLeader.has(call.name)
    ? { ...call, input: { ...call.input, acceptLoss: true } }
    : call;

/** Kubernetes restarts the pods, so the operation is only asked whether it would have needed consent. */
async function confirmRolling({ facts }: Observation, database: Database): Promise<void> {
  if (facts.roster.spec.acceptLoss !== true) {
    await database
      .perform({ name: "cluster restart", input: { dryRun: true } }, { timeoutMs })
      .catch((error: unknown) => {
        if (codeOf(error) === "loss_not_accepted") {
          throw error;
        }
      });
  }
}

/** Adds the loss that keeps an upgrade of shards from its pause. A shard without followers has not been asked before. */
export async function withUnacceptedLoss(look: Observation, database: Database): Promise<Observation> {
  const unacceptedLoss = isPauseNext(look.facts)
    ? await confirmRolling(look, database).then(() => undefined, messageOf)
    : undefined;
  return { ...look, facts: { ...look.facts, unacceptedLoss } };
}

export async function perform(
  action: Action,
  look: Observation,
  owned: OwnedObjects,
  database: Database,
): Promise<unknown> {
  switch (action.kind) {
    case "together":
      return Promise.all(action.actions.map((each) => perform(each, look, owned, database)));
    case "operation":
      if (action.name === "shard join" || action.name === "shard remove") {
        return inPod(action, look, owned).catch(failInOneLine);
      }
      return database.perform(withConsent(action, look), {
        shard: action.shard,
        ...(action.shard && { timeoutMs }),
      });
    case "record": {
      const { nodes } = await database.askLeader(action.shard, "record", {});
      const isKnown = nodes.some(({ id }) => id === action.node.id);
      return (
        isKnown || database.askLeader(action.shard, "putNodes", { nodes: [...nodes, recorded(action.node)] })
      );
    }
    case "prefer": {
      const { shard, preference } = action;
      const { leadership } = await database.askLeader(shard, "record", {});
      return database.askLeader(shard, "putPreference", { from: leadership?.version ?? 0, preference });
    }
    case "storeSettings": {
      const { shard } = action;
      const { settings: from } = await database.askLeader(shard, "record", {});
      const to = { ...from, ...action.settings };
      await database.askLeader(shard, "checkSettings", { settings: to, without: [] });
      await database.askLeader(shard, "putSettings", { from, to });
      return database.spreadRecord(shard);
    }
    case "evict":
    case "delete": {
      await (action.isRolling && confirmRolling(look, database));
      const pod = look.nodePods.get(action.node);
      return pod && (action.kind === "evict" ? owned.api.evict(pod) : owned.api.delete("Pod", pod));
    }
    case "role":
      return database.perform(
        { name: "apply --role", input: { role: action.role } },
        { stdin: look.passwords.get(action.role.name) ?? "", timeoutMs },
      );
    case "database": {
      const { kind: _, ...input } = action;
      const present = await database.perform({ name: "database list", input: {} }, { timeoutMs });
      return (
        present.some(({ name }) => name === input.name) ||
        database.perform({ name: "database create", input }, { timeoutMs })
      );
    }
    case "wake":
      return database.wake();
    case "rest":
      return applyRest(look, owned, database);
    case "logins":
      return applyLogins(look, owned, database);
    case "saveBackupAccess": {
      const { shards, spec } = look.facts.roster;
      const metadata = kept(owned.owner, suffixes.backup);
      // Older restore points need the shards that were removed since.
      const before = textsOf(await owned.find("Secret", metadata)) ?? {};
      const texts = { ...before };
      for (const { name } of shards.filter(({ stage }) => stage === "joined")) {
        texts[backupKey(spec.shards === undefined ? undefined : name)] = await database.askLeader(
          name,
          "secret",
          { name: "backup" },
        );
      }
      if (hasGrown(look.facts.roster)) {
        // For the time in which home was the whole cluster.
        texts[backupKey(undefined)] = texts[backupKey(shards[0]?.name)] ?? "";
      }
      const left = Object.keys(before)
        .map((key) => [placeIn(before[key]), placeIn(texts[key])])
        .find(([then, now]) => then !== now)?.[0];
      if (left !== undefined) {
        const former = kept(owned.owner, suffixes.formerBackup(left));
        await owned.keep("Secret", secretOf(former, before));
        owned.tell("Normal", "BackupsMoved", `The secret ${former.name} restores from the former repository`);
      }
      return owned.keep("Secret", secretOf(metadata, texts));
    }
    default:
      return action satisfies never;
  }
}
