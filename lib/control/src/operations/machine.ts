/** Operations on the files and processes of this machine. */
import { z } from "zod";
import { useContext } from "../deployment/target.ts";
import { resolveDir } from "../providers/local/files.ts";
import { standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count, settings } = optional;

async function takeProgramsFrom(releaseArchive: string | undefined): Promise<void> {
  if (releaseArchive !== undefined) {
    await (await import("../upgrades/installation.ts")).useReleaseArchive(releaseArchive);
  }
}

export const rows = {
  prepare: row({
    isOnThisMachine: true,
    scope: "none",
    input: { major: count, releaseArchive: text },
    requires: [],
    run: async (_, { major, releaseArchive }) => {
      await takeProgramsFrom(releaseArchive);
      return (await import("../upgrades/prepare.ts")).prepare(major);
    },
  }),
  up: row({
    isOnThisMachine: true,
    scope: "none",
    input: {
      nodes: count,
      shards: count,
      zones: texts,
      regions: texts,
      policy: text,
      basePort: count,
      set: settings,
      backup: z.union([z.boolean(), z.string()]).exactOptional(),
      major: count,
      resourceManagerId: count,
      locale: text,
      gateway: flag,
      asMachines: flag,
      detach: flag,
      releaseArchive: text,
    },
    requires: [],
    run: async ({ dir }, { set, detach = false, releaseArchive, ...input }) => {
      await takeProgramsFrom(releaseArchive);
      return (await import("../providers/local/up.ts")).up({
        ...input,
        dir: resolveDir(dir),
        detach,
        ...(set && { settings: set }),
      });
    },
  }),
  down: row({
    isOnThisMachine: true,
    scope: "none",
    input: { purge: flag },
    requires: [],
    run: async ({ dir }, input) => (await import("../providers/local/down.ts")).down(resolveDir(dir), input),
  }),
  "certs init": row({
    isOnThisMachine: true,
    scope: "none",
    input: { days: count, gatewayNames: texts },
    requires: [],
    run: async ({ dir }, input) =>
      (await import("../providers/local/certs.ts")).certsInit(resolveDir(dir), input),
  }),
  "node install-over": row({
    isOnThisMachine: true,
    scope: "none",
    input: { clone: z.string() },
    requires: [],
    run: async (_, { clone }) => (await import("../providers/machines/install-over.ts")).installOver(clone),
  }),
  context: row({
    scope: "none",
    input: {},
    requires: [standalone("give --tenant to each command", "`--tenant`")],
    run: useContext,
  }),
};
