/** The file into which a run writes its clients' history for Elle. */
import { once } from "node:events";
import { createWriteStream } from "node:fs";
import { finished } from "node:stream/promises";
import { formatForElle, type HistoryEvent } from "@quorate/lab/checkers/elle.ts";

export type ElleFile = {
  readonly happened: (event: HistoryEvent) => void;
  readonly close: () => Promise<void>;
};

/** Refuses a file that exists, because the history of an earlier run can't be made again. */
export async function openElleFile(file: string): Promise<ElleFile> {
  const stream = createWriteStream(file, { flags: "wx" });
  await once(stream, "open");
  const written = finished(stream);
  // close() reports a failed write.
  written.catch(() => undefined);
  let index = 0;
  return {
    happened: (event) => void stream.write(formatForElle(event, index++, performance.now())),
    close: () => {
      stream.end();
      return written;
    },
  };
}
