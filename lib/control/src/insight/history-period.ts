/** Reads the times of `quorate history`, and divides its period into steps. It is pure. */
import { parseMoment } from "@quorate/common";
import { sampleMs } from "@quorate/proto/history-figures.ts";
import type { HistoryRange } from "@quorate/proto/history-operations.ts";
import { bad } from "../error-codes.ts";
import type { HistoryInput } from "./history-types.ts";

const [minuteMs, dayMs] = [60_000, 86_400_000];
const aroundMs = 15 * minuteMs;
const usualMs = 60 * minuteMs;
const maxPeriodMs = 31 * dayMs;
const maxSteps = 240;
/** The nodes need this time to finish a sample. */
const settleMs = 2_000;

const examples =
  '"03:00" (UTC), "03:00 Europe/Berlin", "yesterday 03:00 +01", "2026-11-21 03:00" or "2h" (ago)';

/** A time of day without a date is the last moment up to `latestMs` at which the clocks showed it. */
function momentMs(option: string, text: string, nowMs: number, latestMs = nowMs): number {
  const read = (words: string): number[] => {
    const micros = parseMoment(words, nowMs);
    return micros === undefined ? [] : [Number(micros / 1000n)];
  };
  const onDay = (days: number): number[] =>
    read(`${new Date(latestMs + days * dayMs).toISOString().slice(0, 10)} ${text}`).filter(
      (ms) => ms <= latestMs,
    );
  const isTimeOfDay = /^\s*\d\d?:\d\d/.test(text) && !/ago\s*$/i.test(text);
  const [ms] = isTimeOfDay ? [1, 0, -1, -2].flatMap(onDay) : [...read(text), ...read(`${text} ago`)];
  if (ms === undefined || ms < 0) {
    throw bad(`--${option} ${text}: give a time like ${examples}`);
  }
  return ms;
}

const shown = (ms: number): string => `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")} UTC`;

/** `atMs` is on the edge of a step. Without a moment it is the start, and the caller chooses a better one. */
export function rangeOf({ moment: at, since, until }: HistoryInput, nowMs: number): HistoryRange {
  const atMs = at === undefined ? undefined : momentMs("at", at, nowMs);
  const givenMs = since === undefined ? undefined : momentMs("since", since, nowMs, atMs);
  const baseMs = atMs ?? givenMs;
  for (const [option, ms = 0] of Object.entries({ at: atMs, since: givenMs })) {
    if (ms > nowMs) {
      throw bad(`--${option} is ${shown(ms)}, which is in the future. A time without a zone is taken as UTC`);
    }
  }
  // A time of day for the end is the first one after the start.
  const wantedMs =
    until === undefined
      ? (atMs ?? nowMs) + aroundMs
      : momentMs("until", until, nowMs, baseMs === undefined ? nowMs : baseMs + dayMs - 1);
  const endMs = Math.min(wantedMs, nowMs);
  const startMs = givenMs ?? Math.max(0, atMs === undefined ? endMs - usualMs : atMs - aroundMs);
  if (startMs >= endMs || (atMs !== undefined && (atMs < startMs || atMs > endMs))) {
    const middle = atMs === undefined ? "" : `, with --at ${shown(atMs)}`;
    throw bad(
      `the times are out of order: --since is ${shown(startMs)}, and --until is ${shown(endMs)}${middle}`,
    );
  }
  if (endMs - startMs > maxPeriodMs) {
    throw bad("the period is longer than 31 days. A node keeps about two days, so try --since 2d");
  }
  const down = (ms: number): number => Math.floor(ms / sampleMs) * sampleMs;
  const lastMs = Math.min(down(endMs + sampleMs - 1), down(nowMs - settleMs));
  const stepMs = Math.max(1, Math.ceil((lastMs - down(startMs)) / sampleMs / maxSteps)) * sampleMs;
  const edgeMs = atMs === undefined ? lastMs : down(atMs);
  const sinceMs = Math.max(0, edgeMs - Math.max(1, Math.ceil((edgeMs - down(startMs)) / stepMs)) * stepMs);
  const steps = Math.max(1, Math.ceil((lastMs - sinceMs) / stepMs));
  return { sinceMs, atMs: atMs === undefined ? sinceMs : edgeMs, stepMs, steps, marksUntilMs: endMs };
}
