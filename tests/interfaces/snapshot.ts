/** Writes the snapshots of a release's interfaces, from that release's own files and programs. */
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { ensureSources, releases } from "@quorate/lab/machines/releases.ts";
import { Argument, Command } from "commander";
import { staticSurface } from "./static.ts";
import { formatSurface, type Part, snapshotFile } from "./surface.ts";

const command = new Command("snapshot")
  .description("write the interfaces of a release into tests/interfaces/snapshots/")
  .addArgument(new Argument("<commit>", "of the release").choices(releases.map(({ commit }) => commit)))
  .addArgument(new Argument("<part>", "live needs a cluster of that release").choices(["static", "live"]))
  .parse();
const [commit, part] = command.args as [string, Part];

for (const release of releases.filter((each) => each.commit === commit)) {
  const surface = await staticSurface(await ensureSources(release));
  const file = snapshotFile(commit, part);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(file, formatSurface(surface));
  console.log(`${file}: ${surface.size} subjects, ${[...surface.values()].flat().length} names`);
}
