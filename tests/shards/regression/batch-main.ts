/**
 * Runs one batch, and stores each file's recording as soon as it is complete. It is a process of its own, because tap's
 * hooks would slow its gateway down. The arguments are `src/test/regress`, the directory for recordings, and the files.
 */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { runBatch } from "./batches.ts";

const [regress = "", directory = "", ...files] = process.argv.slice(2);
await runBatch(regress, files, (recording) =>
  writeFileSync(path.join(directory, `${recording.file}.json`), JSON.stringify(recording)),
);
