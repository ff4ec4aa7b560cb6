/** state/pages.json: what a node must know of its pages after a restart. */
import { formats, readStored, stamped, writeCheckedJson } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { z } from "zod";

const schema = z.object({
  /** There is one entry for each file. */
  bad: z.array(
    z.object({
      file: z.string(),
      block: z.number(),
      database: z.string().nullable(),
      table: z.string().nullable(),
    }),
  ),
  foundAt: z.string().nullable(),
  /** The newest checksum failure in Postgres's statistics that has been looked into. */
  explainedFailure: z.string().nullable(),
  /** The incarnation that was put aside for a rebuild, until it is removed. */
  replaced: z.string().nullable(),
  rebuiltAtMs: z.array(z.number()),
});

export type PageMemory = Readonly<z.infer<typeof schema>>;

export const noPageMemory: PageMemory = {
  bad: [],
  foundAt: null,
  explainedFailure: null,
  replaced: null,
  rebuiltAtMs: [],
};

/** A file that is lost costs only time: the next read of a bad page is a new sign. */
export async function readPageMemory(paths: NodePaths): Promise<PageMemory> {
  const read = await readStored(formats.pages, schema, paths.pages);
  return read.kind === "ok" ? read.value : noPageMemory;
}

export function writePageMemory(paths: NodePaths, memory: PageMemory): Promise<void> {
  return writeCheckedJson(paths.pages, stamped(formats.pages, memory));
}
