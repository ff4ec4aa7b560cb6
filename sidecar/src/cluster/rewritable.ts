/**
 * An upgrade rewrites sidecar.json, and a major one does so after the data has moved. So this is checked before it
 * begins.
 */
import { accessSync, constants } from "node:fs";
import path from "node:path";
import { refuse } from "./record-store.ts";

export function checkRewritable(file: string, node: string): void {
  try {
    accessSync(path.dirname(path.resolve(file)), constants.W_OK);
  } catch {
    throw refuse(
      `the upgrade must change ${file} on ${node}, but the node's user can't write there: move the file into the node's directory`,
    );
  }
}
