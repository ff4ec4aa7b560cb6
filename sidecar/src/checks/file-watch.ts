/**
 * Reads the state of files that may be on a mount that hangs. Such a mount ties up at most one of Node's few file
 * threads.
 */
import type { Stats } from "node:fs";
import { stat } from "node:fs/promises";
import { codeOf } from "@quorate/common";

const patienceMs = 3_000;

/** This set is global, because the nodes of a fleet's host share the process and its file threads. */
const hanging = new Set<string>();

export function throwIfHanging(): void {
  for (const path of hanging) {
    throw new Error(`${path} doesn't answer: check its disk or mount`);
  }
}

/** Returns the file's state or the code of the error. It throws if this file or an earlier one doesn't answer. */
async function statOf(path: string): Promise<Stats | string> {
  throwIfHanging();
  return await new Promise((resolve, reject) => {
    const timer = setTimeout(() => {
      hanging.add(path);
      reject(new Error(`${path} doesn't answer: check its disk or mount`));
    }, patienceMs).unref();
    void stat(path)
      .catch((error: unknown) => codeOf(error) ?? "unreadable")
      .then((found) => {
        clearTimeout(timer);
        hanging.delete(path);
        resolve(found);
      });
  });
}

export async function exists(path: string): Promise<boolean> {
  return typeof (await statOf(path)) !== "string";
}

/** Returns true if one of the files was written, replaced or removed, or has got other permissions. */
export async function changedSince(paths: Iterable<string>, sinceMs: number): Promise<boolean> {
  for (const path of paths) {
    const found = await statOf(path);
    if (typeof found === "string" || found.ctimeMs >= sinceMs) {
      return true;
    }
  }
  return false;
}

/** It changes when one of the files does, or when a directory gains or loses an entry. */
export async function signatureOf(paths: Iterable<string>): Promise<string> {
  let signature = "";
  for (const path of paths) {
    const found = await statOf(path);
    signature += typeof found === "string" ? `${found};` : `${found.ino} ${found.ctimeMs} ${found.size};`;
  }
  return signature;
}
