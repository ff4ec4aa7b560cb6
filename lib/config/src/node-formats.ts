/** Whether this release can read all files of a node. It is asked before any of them is written (docs/formats.md). */

import { readFileSync } from "node:fs";
import { endianness } from "node:os";
import { join } from "node:path";
import { checkFileFormat, checkFormat, formats } from "@quorate/common";
import { lifeFile, nodePaths, upgradedFromFile } from "./node-paths.ts";
import { resourceManagerFile } from "./resource-manager.ts";

const rulesetMagic = 0x51525354;

/** The extension's file (extension/src/quorum/ruleset.c): a header, the rule, and the ruleset's text. */
export const rulesetFile = (data: string): string => join(data, "quorate", "ruleset");

/** Empty if it can't be read. What is wrong with it is for Postgres to say. */
export function readRulesetFile(data: string): Buffer {
  try {
    return readFileSync(rulesetFile(data));
  } catch {
    return Buffer.alloc(0);
  }
}

/** The rule follows the header and has no brace, so the next one begins the ruleset's text. */
export function readRulesetText(data: string): string {
  const bytes = readRulesetFile(data);
  const headerBytes = bytes.length >= 8 && bytes[`readUInt32${endianness()}`](4) === 2 ? 64 : 48;
  const start = bytes.indexOf("{", headerBytes);
  return start < 0 ? "" : bytes.toString("utf8", start);
}

/** Postgres would call a newer one corrupt, and the node would be copied again. */
function checkRulesetFile(data: string): void {
  const bytes = readRulesetFile(data);
  const word = (at: number): number => bytes[`readUInt32${endianness()}`](at);
  // Any other header is damage, which is repaired.
  if (bytes.length >= 8 && word(0) === rulesetMagic && word(4) >= 1 && word(4) < 256) {
    checkFormat(formats.rulesetFile, { format: word(4) }, rulesetFile(data));
  }
}

/** Throws `newer_format`. */
export function checkNodeFormats(dir: string): void {
  const paths = nodePaths(dir);
  for (const [format, file] of [
    [formats.promise, paths.promise],
    [formats.life, join(paths.data, lifeFile)],
    [formats.life, join(paths.dataOutdated, lifeFile)],
    [formats.nodeMemory, paths.memory],
    [formats.pages, paths.pages],
    [formats.outdated, paths.outdated],
    [formats.founding, paths.founding],
    [formats.marker, paths.removed],
    [formats.record, paths.record],
    [formats.backupSettings, paths.backupSettings],
    [formats.backupTasks, join(paths.root, "backup", "tasks.json")],
    [formats.leases, paths.leases],
    [formats.inPlaceUpgrade, paths.upgrade],
    [formats.twin, paths.twin],
    [formats.marker, join(paths.data, upgradedFromFile)],
    [formats.marker, join(paths.data, resourceManagerFile)],
  ] as const) {
    checkFileFormat(format, file);
  }
  checkRulesetFile(paths.data);
}
