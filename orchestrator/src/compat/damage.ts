/** How the first release spoke of damaged data. Now a sidecar also looks at the files, and reports `damage`. */
import type { Observation } from "@quorate/consensus";

/** For /status: each view also has the flag `damaged`. */
export function withDamagedFlags(observation: Observation | undefined): Observation | undefined {
  if (observation === undefined) {
    return undefined;
  }
  const nodes = [...observation.nodes].map(([id, node]) => {
    const view = node.view && { ...node.view, damaged: typeof node.view.damage === "string" };
    return [id, { ...node, view }] as const;
  });
  return { ...observation, nodes: new Map(nodes) };
}

/** Words of a Postgres that can't start from what is on its disk; a wrong setting or a taken port is none of these. */
const damageWords =
  /could not (open|read|stat|locate)[^"]*(file|directory|block|checkpoint record)|could not access status of transaction|could not find the database system|invalid (page|magic number|checkpoint|primary checkpoint)|incorrect (checksum|resource manager)|is not a valid data directory|required WAL directory|unexpected pageaddr|could not find redo location|has the wrong size|appears to be corrupt|calculated CRC/i;
/** These are about files that aren't in the data directory, or can't be written for other reasons. */
const otherWords =
  /permission denied|no space left|read-only file system|too many open files|configuration file|library|certificate|private key|lock file|socket|shared memory/i;

export function saysDamaged(lastExit: string | null): boolean {
  return lastExit !== null && damageWords.test(lastExit) && !otherWords.test(lastExit);
}
