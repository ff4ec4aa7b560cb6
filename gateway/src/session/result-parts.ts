/**
 * A result that is read in parts counts as a whole: by Execute with a number of rows, or by FETCH, until a cursor is
 * closed.
 */
import type { Ended, Result } from "../backend/result.ts";
import type { Statement } from "../backend/statements.ts";
import { fingerprintOf } from "../facts/fingerprint.ts";

export function noteParts(result: Result, fingerprint: number, mark: number, ended: Ended): void {
  const text = fingerprint ^ mark;
  if (ended === "paused" || (text === fetches && ended === "done")) {
    result.pauses(fingerprint);
  } else {
    result.isOver(text === closes ? fetches ^ mark : fingerprint);
  }
}

/** A portal is made of it. */
export function beginsAnew(statement: Statement, result: Result, fingerprint: number): void {
  if (statement.fingerprint !== fetches) {
    result.isOver(fingerprint);
  }
}

const fingerprintOfText = (text: string): number => fingerprintOf(Buffer.from(text), 0, text.length);
const fetches = fingerprintOfText("fetch c");
const closes = fingerprintOfText("close c");
