/** Writes the snapshots of a release's interfaces, from that release's own files and programs. */
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ensureRelease, ensureSources, type Release, releases } from "@quorate/lab/machines/releases.ts";
import { Argument, Command } from "commander";
import { LiveLook } from "./live.ts";
import { staticSurface } from "./static.ts";
import { formatSurface, type Part, type Surface, snapshotFile } from "./surface.ts";

async function liveSurface(release: Release): Promise<Surface> {
  const cluster = await TestCluster.prepare({ teardown: () => undefined });
  const look = new LiveLook(await ensureRelease(release), cluster);
  try {
    return await look.take();
  } finally {
    console.error(look.complaints.join("\n"));
    await cluster.clean();
  }
}

const command = new Command("snapshot")
  .description("write the interfaces of a release into tests/interfaces/snapshots/")
  .addArgument(new Argument("<commit>", "of the release").choices(releases.map(({ commit }) => commit)))
  .addArgument(new Argument("<part>", "live needs a cluster of that release").choices(["static", "live"]))
  .parse();
const [commit, part] = command.args as [string, Part];

for (const release of releases.filter((each) => each.commit === commit)) {
  const surface =
    part === "static" ? await staticSurface(await ensureSources(release)) : await liveSurface(release);
  const file = snapshotFile(commit, part);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(file, formatSurface(surface));
  console.log(`${file}: ${surface.size} subjects, ${[...surface.values()].flat().length} names`);
}
