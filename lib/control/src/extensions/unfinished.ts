/** Pure: says which change of the added extensions a cluster has begun but not finished, and what finishes it. */

import { bundlesIn, type ListedBundle } from "@quorate/config/bundles/list.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { findInCatalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { shellWord } from "../report.ts";

type Lists = { readonly settings: Settings; readonly previousSettings: Settings | null };

const without = (all: readonly ListedBundle[], others: readonly ListedBundle[]): ListedBundle[] =>
  all.filter(({ sha256 }) => !others.some((each) => each.sha256 === sha256));

/** Returns one line for each extension. There is none if the rollout is only about other settings. */
export function unfinishedChanges({ settings, previousSettings }: Lists): string[] {
  if (previousSettings === null) {
    return [];
  }
  const [now, before] = [bundlesIn(settings), bundlesIn(previousSettings)];
  const line = (change: string, command: string): string =>
    `${change} is unfinished. If the command was cancelled, finish it with ${command}.`;
  const added = without(now, before).map(({ name, major }) => {
    const earlier = before.filter((each) => each.name === name);
    if (earlier.some((each) => each.major === major)) {
      return line(`Updating the extension ${name}`, '"quorate extension update" and the same source');
    }
    const command =
      earlier.length === 0 && findInCatalogue(name)?.name === name
        ? `"quorate extension add ${name}"`
        : '"quorate extension add" and the same arguments';
    return line(`Adding the extension ${name}`, command);
  });
  const removed = before
    .filter(({ name }) => !now.some((each) => each.name === name))
    .map(({ name }) =>
      line(`Removing the extension ${name}`, `"quorate extension remove ${shellWord(name)}"`),
    );
  return [...new Set([...added, ...removed])];
}
