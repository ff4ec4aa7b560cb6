/** Operations on the extensions that don't come with PostgreSQL. */
import { z } from "zod";
import { optional, planOrDone, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const ofSource = {
  source: z.string().min(1),
  major: count,
  binDir: text,
  prebuilt: flag,
  preload: texts,
  acceptLoss: flag,
  dryRun: flag,
};

const change = () => import("../extensions/change.ts");

export const rows = {
  "extension add": row({
    scope: "all",
    input: ofSource,
    requires: [],
    job: true,
    run: async (cluster, input) => planOrDone(input, (await change()).addExtension(cluster, input)),
  }),
  "extension list": row({
    scope: "all",
    input: {},
    requires: [],
    run: async (cluster) => (await import("../extensions/list.ts")).listExtensions(cluster),
  }),
  "extension update": row({
    scope: "all",
    input: ofSource,
    requires: [],
    job: true,
    run: async (cluster, input) => planOrDone(input, (await change()).updateExtension(cluster, input)),
  }),
  "extension remove": row({
    scope: "all",
    input: { name: z.string().min(1), acceptLoss: flag, dryRun: flag },
    requires: [],
    job: true,
    run: async (cluster, { name, ...input }) =>
      planOrDone(input, (await change()).removeExtension(cluster, name, input)),
  }),
};
