/** Carries out the action of a step. Each one may be repeated. */
import type { Action } from "../decide/facts.ts";
import { backupKey, suffixes } from "../names.ts";
import { kept } from "../objects/common.ts";
import { recorded, runs } from "../roster.ts";
import type { Database } from "./database.ts";
import { type Estate, secretOf, type Texts } from "./estate.ts";
import type { Look } from "./look.ts";

/** No repair waits longer behind a command. Only those that restart the nodes may take hours. */
const timeoutMs = 300_000;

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
        database.command(["database", "create", action.name, `--owner=${action.owner}`], { timeoutMs })
      );
    case "saveBackupAccess": {
      const { shards, spec } = look.facts.roster;
      const texts: Texts = {};
      for (const { name } of shards.filter(runs)) {
        texts[backupKey(spec.shards === undefined ? undefined : name)] = await database.askLeader(
          name,
          "secret",
          { name: "backup" },
        );
      }
      return estate.keep("Secret", secretOf(kept(estate.owner, suffixes.backup), texts));
    }
    default:
      return action satisfies never;
  }
}
