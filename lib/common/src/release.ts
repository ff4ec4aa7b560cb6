/** Which release of Quorate this is. */
import { readFileSync } from "node:fs";

/** Of the files on disk. An upgrade replaces them under running programs. */
export function installedRelease(): string {
  const file = new URL("../../../package.json", import.meta.url);
  return (JSON.parse(readFileSync(file, "utf8")) as { version: string }).version;
}

export const runningRelease: string = installedRelease();
