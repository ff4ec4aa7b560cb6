/** Pure: the moment of a branch. */
import { formatMoment, momentExamples, parseMoment } from "@quorate/common";
import { bad } from "../error-codes.ts";

/** As Postgres takes it for the target of a recovery. */
export function momentOf(text: string, nowMs: number): string {
  const moment = parseMoment(text, nowMs);
  if (moment === undefined || moment > nowMs * 1000) {
    throw bad(`--at ${text}: give a time in the past, like yesterday, ${momentExamples}`);
  }
  return formatMoment(moment);
}
