/** Why a node with bad pages can't be rebuilt by itself, as far as the node alone can tell. */
import { readdir, realpath } from "node:fs/promises";
import { join } from "node:path";
import { lackOfRoom } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { sizeOf } from "../aside.ts";

export const dayMs = 86_400_000;
/** A disk that keeps spoiling pages needs a person. */
const maxRebuildsPerDay = 3;

export async function rebuildHindrance(
  paths: Pick<NodePaths, "root" | "data">,
  rebuiltAtMs: readonly number[],
  nowMs: number,
): Promise<string | null> {
  if (rebuiltAtMs.filter((atMs) => nowMs - atMs < dayMs).length >= maxRebuildsPerDay) {
    return `${maxRebuildsPerDay} rebuilds within a day have not helped: check its disk and its memory`;
  }
  const root = await realpath(paths.root);
  const links = (await readdir(join(paths.data, "pg_tblspc"))).map((name) => join("pg_tblspc", name));
  const places = await Promise.all([".", "pg_wal", ...links].map((each) => realpath(join(paths.data, each))));
  const outside = places.find((place) => !place.startsWith(`${root}/`));
  if (outside !== undefined) {
    return `${outside} is outside the node's directory, and a new copy would not go there`;
  }
  const apart = new Set(places.filter((place) => !place.startsWith(`${places[0]}/`)));
  const bytes = (await Promise.all([...apart].map(sizeOf))).reduce((sum, each) => sum + each, 0);
  return lackOfRoom({ what: "a new copy beside the old data", directory: root, bytes });
}
