/** Settings for a recovery at the end of a data directory's postgresql.auto.conf, which overrides all other files. */
import { constants, open } from "node:fs/promises";
import { join } from "node:path";

/** Replaces everything from the last line that begins with `heading` on. The file keeps its owner. */
export async function replaceEndOfAutoConf(
  data: string,
  heading: string,
  lines: readonly string[],
): Promise<void> {
  await using file = await open(join(data, "postgresql.auto.conf"), constants.O_RDWR | constants.O_NOFOLLOW);
  const before = await file.readFile();
  const at = before.lastIndexOf(`\n${heading}`);
  const length = at < 0 ? before.length : at;
  await file.truncate(length);
  if (lines.length > 0) {
    await file.write(`\n${[heading, ...lines].join("\n")}\n`, length);
  }
}
