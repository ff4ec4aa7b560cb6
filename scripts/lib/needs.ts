/** What tests need and must not build within their deadline. Each is quick if it is in the cache already. */
import path from "node:path";
import { run } from "@quorate/common";
import { ensurePostgres } from "../build-postgres.ts";
import { ensurePgbackrest } from "../pgbackrest.ts";
import { ensureAddon } from "./addon.ts";
import { chosenMajor, pinnedReleases } from "./postgres/release.ts";
import { repoRoot } from "./repo.ts";

export const otherMajors = (): number[] =>
  pinnedReleases.map(({ major }) => major).filter((major) => major !== chosenMajor());

/** For builders in packages that scripts/ doesn't import. */
const runProgram = (file: string, ...args: string[]) =>
  run(process.execPath, [path.join(repoRoot, file), ...args], { timeoutMs: 3_600_000 });

const builders = {
  postgres: () => ensurePostgres(),
  "other-majors": async () => {
    for (const major of otherMajors()) {
      await ensurePostgres({ major });
    }
  },
  // One test wants ours, even if the system has a good one.
  pgbackrest: () => ensurePgbackrest({ privateOnly: true }),
  addon: async () => {
    const build = ensureAddon();
    if ("reason" in build) {
      throw new Error(`the gateway's native transport can't be built: ${build.reason}`);
    }
  },
  "earlier-release": () => runProgram("lab/src/machines/releases.ts"),
  "earlier-releases": () => runProgram("lab/src/machines/releases.ts", "--all"),
} satisfies Record<string, () => Promise<unknown>>;

export type Need = keyof typeof builders;

export async function buildNeeds(needs: Iterable<Need>): Promise<void> {
  for (const need of new Set(needs)) {
    await builders[need]();
  }
}
