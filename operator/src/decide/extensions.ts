/** The steps for spec.postgres.extensions. An extension that was added by a command, and not by a spec, is left alone. */
import { bundlesIn, forMajor } from "@quorate/config/bundles/list.ts";
import { cataloguedName } from "@quorate/control/extensions/sources.ts";
import { type Roster, type Shard, withDone, withoutDone } from "../roster.ts";
import type { Facts, Steps } from "./facts.ts";

const keyPrefix = "extension ";

/** The spec may use another name of the catalogue, such as "vector" for pgvector. */
const wantedIn = ({ spec }: Roster): string[] =>
  (spec.postgres.extensions ?? []).map((name) => cataloguedName(name) ?? name);

/** For each shard: whether its settings list the extension. */
const presence = ({ leaders }: Facts, shards: readonly Shard[], name: string): boolean[] =>
  shards
    .flatMap((shard) => leaders.get(shard.name) ?? [])
    .map(({ settings, major }) => forMajor(bundlesIn(settings), major).some((each) => each.name === name));

export function* addingExtensions(facts: Facts, shards: readonly Shard[]): Steps {
  for (const name of new Set(wantedIn(facts.roster))) {
    const isLacking = presence(facts, shards, name).includes(false);
    if (isLacking || facts.roster.done[keyPrefix + name] === undefined) {
      // The operator compiles nothing. The command also finishes a rollout that an earlier operator has left.
      const action = {
        kind: "operation",
        name: "extension add",
        input: { source: name, prebuilt: true },
      } as const;
      const isUnfinished = shards.some((shard) => facts.leaders.get(shard.name)?.isSettingUnfinished);
      const isNeeded = isLacking || isUnfinished;
      yield {
        reason: "Extensions",
        text: isNeeded ? `Adding the extension ${name}` : `The cluster has the extension ${name}`,
        ...(isNeeded && { action }),
        note: (roster) => withDone(roster, keyPrefix + name, "listed"),
      };
    }
  }
}

export function* removingExtensions(facts: Facts, shards: readonly Shard[]): Steps {
  const keys = Object.keys(facts.roster.done).filter((key) => key.startsWith(keyPrefix));
  for (const name of keys.map((key) => key.slice(keyPrefix.length))) {
    if (!wantedIn(facts.roster).includes(name)) {
      // The command refuses while a database uses it.
      const action = { kind: "operation", name: "extension remove", input: { name } } as const;
      yield {
        reason: "Extensions",
        text: `Removing the extension ${name}`,
        ...(presence(facts, shards, name).includes(true) && { action }),
        note: (roster) => withoutDone(roster, keyPrefix + name),
      };
    }
  }
}
