/** The sizes that tables and indexes had during the last day, from which their growth follows. */
import { formats, readStored, stamped, writeCheckedJson } from "@quorate/common";
import { z } from "zod";

export const sampleEveryMs = 6 * 3_600_000;
/** The oldest of these is between 24 and 30 hours old. */
const maxSamples = 5;

/** By the id of the database, and then by that of the relation. A database that couldn't be read whole is absent. */
const sampleSchema = z.object({
  atMs: z.number(),
  bytes: z.record(z.string(), z.record(z.string(), z.number())),
});
const fileSchema = z.object({ samples: z.array(sampleSchema) });

export type Sample = z.infer<typeof sampleSchema>;

/** The oldest comes first. A file that is damaged counts as empty, and so do samples from a clock that was ahead. */
export async function readSamples(file: string, nowMs: number): Promise<Sample[]> {
  const read = await readStored(formats.sizes, fileSchema, file).catch(() => undefined);
  return read?.kind === "ok" ? read.value.samples.filter(({ atMs }) => atMs <= nowMs) : [];
}

export const isSampleDue = (samples: readonly Sample[], nowMs: number): boolean =>
  nowMs - (samples.at(-1)?.atMs ?? 0) >= sampleEveryMs;

export const writeSamples = (file: string, samples: readonly Sample[]): Promise<void> =>
  writeCheckedJson(file, stamped(formats.sizes, { samples: samples.slice(-maxSamples) }));
