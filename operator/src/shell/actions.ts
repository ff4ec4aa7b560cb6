/** Carries out the action of a step. Each one may be repeated. */
import type { Action } from "../decide/facts.ts";
import { backupKey, suffixes } from "../names.ts";
import { kept } from "../objects/common.ts";
import { recorded } from "../roster.ts";
import { answerOf, type Database } from "./database.ts";
import { type Estate, secretOf, textsOf } from "./estate.ts";
import type { Look } from "./look.ts";

/** No repair waits longer behind a command. Only those that restart nodes or join shards may take longer. */
const timeoutMs = 300_000;

/** It runs psql with what the cluster's servers say. Their owner must not get at the operator's token that way. */
async function inPod(words: readonly string[], { facts, nodePods }: Look, { api }: Estate): Promise<unknown> {
  const pod = nodePods.get(facts.leaders.get(facts.roster.shards[0]?.name ?? "")?.id ?? "");
  if (pod === undefined) {
    throw new Error("no node leads the first shard");
  }
  return answerOf(await api.exec(pod, ["quorate", ...words, "--json"], 12 * timeoutMs));
}

export async function perform(
  action: Action,
  look: Look,
  estate: Estate,
  database: Database,
): Promise<unknown> {
  const exists = async (what: string, wanted: string): Promise<boolean> =>
    (await database.command<{ name: string }[]>([what, "list"], { timeoutMs })).some(
      ({ name }) => name === wanted,
    );
  switch (action.kind) {
    case "command":
      if (action.words[0] === "shard") {
        return inPod(action.words, look, estate);
      }
      return database.command(action.words, { shard: action.shard, ...(action.shard && { timeoutMs }) });
    case "record": {
      const { nodes } = await database.askLeader(action.shard, "record", {});
      const isKnown = nodes.some(({ id }) => id === action.node.id);
      return (
        isKnown || database.askLeader(action.shard, "putNodes", { nodes: [...nodes, recorded(action.node)] })
      );
    }
    case "evict":
    case "delete": {
      const pod = look.nodePods.get(action.node);
      return pod && (action.kind === "evict" ? estate.api.evict(pod) : estate.api.delete("Pod", pod));
    }
    case "role": {
      const verb = (await exists("role", action.name)) ? "password" : "create";
      const input = look.passwords.get(action.name) ?? "";
      return database.command(["role", verb, action.name, "--password-file=-"], { input, timeoutMs });
    }
    case "database":
      return (
        (await exists("database", action.name)) ||
        database.command(
          [
            "database",
            "create",
            action.name,
            `--owner=${action.owner}`,
            ...(action.locale ? [`--locale=${action.locale}`] : []),
          ],
          { timeoutMs },
        )
      );
    case "saveBackupAccess": {
      const { shards, spec } = look.facts.roster;
      const metadata = kept(estate.owner, suffixes.backup);
      // Older restore points need the shards that were removed since.
      const texts = textsOf(await estate.find("Secret", metadata)) ?? {};
      for (const { name } of shards.filter(({ stage }) => stage === "joined")) {
        texts[backupKey(spec.shards === undefined ? undefined : name)] = await database.askLeader(
          name,
          "secret",
          { name: "backup" },
        );
      }
      return estate.keep("Secret", secretOf(metadata, texts));
    }
    default:
      return action satisfies never;
  }
}
