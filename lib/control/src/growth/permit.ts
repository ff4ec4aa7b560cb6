/**
 * The supervisor of a local cluster may run as root, so it acts only on what the directory's owner has asked for, and
 * never on the cluster's record alone. This empty file lets it run the growth controller.
 */
import { existsSync, mkdirSync, rmSync } from "node:fs";
import path from "node:path";
import { writeDurable } from "@quorate/common";

const fileIn = (dir: string): string => path.join(dir, "jobs", "automatic-growth");

export const isGrowthPermitted = (dir: string): boolean => existsSync(fileIn(dir));

export async function permitGrowth(dir: string, isPermitted: boolean): Promise<void> {
  mkdirSync(path.dirname(fileIn(dir)), { recursive: true, mode: 0o700 });
  await (isPermitted ? writeDurable(fileIn(dir), "") : rmSync(fileIn(dir), { force: true }));
}
