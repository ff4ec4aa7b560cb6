/**
 * Decides from a gateway's reports whether its clients fail, whatever the cause is. It is pure. Every SQLSTATE counts
 * unless it is listed here as an ordinary answer to an application, so a cause that nobody has foreseen is reported too.
 */
import { addOutcomes, type ClientFailure, type ClientOutcomes } from "@quorate/proto/client-outcomes.ts";
import { timeOf, type Warning } from "../history/warnings.ts";
import { nameOfSqlState } from "./sql-states.ts";

/**
 * The database has worked, and has refused for a reason that lies in the data or in the application: bad values,
 * constraints, conflicts between transactions, NOWAIT, cursors, savepoints, and errors that functions raise.
 */
const ordinary = /^(02|2[0-37BDF]|3[489B]|40(001|002|P01)|44|55P03|P0)/;
/**
 * Of those, a broken migration gives these to every write: a new constraint, a changed type, or a trigger that raises.
 * The others are answers to races, which a client that polls for a lock or a job may lose all the time.
 */
const rejection = /^(22|23(?!505|P01)|44|P0)/;
/** These only follow another error, end an idle session, or answer something that is no client of PostgreSQL. */
const ignored = /^(25P0[23]|57P05|08P01)$/;
/** A person's typo gives these, but so do a dropped table, a revoked right and a changed password. */
const mistake = /^(0A|26|28|3[DF]|42)/;

type Group = {
  readonly warning: Warning["kind"];
  readonly noun: string;
  readonly kinds: readonly string[];
};

/** Of the first three, only the first that fails is reported, because it includes those after it. */
const groups = [
  { warning: "statements_fail", noun: "statements", kinds: ["other", "write", "commit"] },
  { warning: "writes_fail", noun: "writes", kinds: ["write"] },
  { warning: "writes_fail", noun: "commits", kinds: ["commit"] },
  { warning: "logins_fail", noun: "logins", kinds: ["login"] },
] as const satisfies readonly Group[];

/** A time in which most attempts of one group have failed. */
type Spell = {
  readonly firstMs: number;
  readonly lastMs: number;
  /** The longest time between two reports with failures. */
  readonly gapMs: number;
  /** The time of day of `firstMs`. */
  readonly since: string;
  /** The mistakes count for less. */
  readonly weight: number;
  /** The successes that the failures since then haven't outweighed. */
  readonly recovered: number;
  /** Earlier reports count for less, so that a new cause soon comes first. */
  readonly failures: readonly ClientFailure[];
};

/** Of one gateway, in the order of `groups`. */
export type Spells = readonly (Spell | undefined)[];

/** A failover or a script with errors is over sooner. Reports come every five seconds. */
const minLengthMs = 9_000;
const minWeight = 5;
/** Nobody types 25 wrong statements without a right one. */
const mistakeWeight = 1 / 5;
const successesThatEnd = 3;
/** Clients that wait for a server fail in waves, 30 s apart. Otherwise a spell without any traffic ends sooner. */
const maxGapMs = 45_000;
const minQuietMs = 15_000;

const sum = (counts: readonly number[]): number => counts.reduce((total, count) => total + count, 0);
const countOf = (failures: readonly ClientFailure[]): number => sum(failures.map(({ count }) => count));

function tally({ kinds }: Group, { succeeded, failed }: ClientOutcomes) {
  const own = failed.filter(({ kind, code }) => kinds.includes(kind) && !ignored.test(code));
  // Anybody who reaches the port can try passwords. That is no outage while the statements of other clients work.
  const isGuessing =
    kinds.includes("login") && own.every(({ code }) => mistake.test(code) || ordinary.test(code));
  // A COMMIT also succeeds after a statement has failed, so it proves nothing about other statements.
  const proofs = isGuessing ? ["login", "other", "write"] : kinds.length > 1 ? ["other", "write"] : kinds;
  const successes = sum(proofs.map((kind) => succeeded[kind] ?? 0));
  const faults = own.filter(({ code }) => !ordinary.test(code) || (successes === 0 && rejection.test(code)));
  return { faults, worked: successes + countOf(own) - countOf(faults) };
}

type Now = { readonly nowMs: number; readonly timeOfDayMs: number };

function spellAfter(
  last: Spell | undefined,
  group: Group,
  outcomes: ClientOutcomes,
  now: Now,
): Spell | undefined {
  const { nowMs, timeOfDayMs } = now;
  const before = last !== undefined && nowMs - last.lastMs <= maxGapMs ? last : undefined;
  const { faults, worked } = tally(group, outcomes);
  const recovered = Math.max(0, (before?.recovered ?? 0) + worked - countOf(faults));
  if (countOf(faults) <= worked) {
    const goesOn = before !== undefined && recovered < Math.min(successesThatEnd, before.weight);
    return goesOn ? { ...before, recovered } : undefined;
  }
  const weight = sum(
    faults.map(({ code, count }) => count * (mistake.test(code) || rejection.test(code) ? mistakeWeight : 1)),
  );
  const earlier = (before?.failures ?? []).map((each) => ({ ...each, count: each.count / 2 }));
  const failed = [...earlier, ...faults].map((each) => ({ ...each, kind: "" }));
  return {
    firstMs: before?.firstMs ?? nowMs,
    lastMs: nowMs,
    gapMs: before === undefined ? 0 : Math.max(before.gapMs, nowMs - before.lastMs),
    since: before?.since ?? timeOf(timeOfDayMs),
    weight: (before?.weight ?? 0) + weight,
    recovered,
    failures: addOutcomes([{ succeeded: {}, failed }]).failed,
  };
}

export const spellsAfter = (before: Spells, outcomes: ClientOutcomes, now: Now): Spells =>
  groups.map((group, at) => spellAfter(before[at], group, outcomes, now));

const counts = (spell: Spell | undefined, nowMs: number): spell is Spell =>
  spell !== undefined &&
  spell.weight >= minWeight &&
  spell.lastMs - spell.firstMs >= minLengthMs &&
  nowMs - spell.lastMs <= Math.min(maxGapMs, minQuietMs + spell.gapMs);

function causesOf(failures: readonly ClientFailure[]): string {
  const frequent = failures.filter(({ count }, at) => at === 0 || 5 * count >= countOf(failures));
  return frequent
    .map(({ code, message }) => {
      const name = message?.replace(/\p{Cc}/gu, " ") ?? nameOfSqlState(code);
      return name === undefined ? code : `${code} (${name})`;
    })
    .join(" and ");
}

const advice =
  'If no other line names the cause, "quorate logs --postgres" has the full errors, and "quorate queries --sort errors" the statements that get them.';

/** `gateways` has the spells of each gateway by its name. Gateways whose clients fail alike are named together. */
export function failureWarnings(gateways: ReadonlyMap<string, Spells>, nowMs: number): Warning[] {
  const found = [...gateways].flatMap(([gateway, spells]) => {
    const failing = groups.flatMap((group, at) => {
      const spell = spells[at];
      return counts(spell, nowMs) ? [{ gateway, group, spell }] : [];
    });
    return failing.filter(({ group }, at) => at === 0 || group.warning === "logins_fail");
  });
  return [...Map.groupBy(found, ({ group }) => group.warning)].map(([kind, all]) => {
    const names = all.map(({ gateway }) => gateway).join(", ");
    const nouns = [...new Set(all.map(({ group }) => group.noun))].join(" and ");
    const [since] = all.map(({ spell }) => spell.since).sort();
    const { failed } = addOutcomes(all.map(({ spell }) => ({ succeeded: {}, failed: [...spell.failures] })));
    // A support bundle leaves out what follows a colon.
    const example = failed[0]?.client === undefined ? "" : `, for example: ${failed[0].client}`;
    const reason = `most ${nouns} through the gateway${all.length > 1 ? "s" : ""} ${names} have failed since ${since}, with SQLSTATE ${causesOf(failed)}${example}`;
    return { kind, reason, advice };
  });
}

/** Without reports, nobody should take the lack of a finding for a good sign. */
export function silenceWarning(gateways: readonly string[]): Warning[] {
  return gateways.length === 0
    ? []
    : [
        {
          kind: "gateway_silent",
          reason: `no report has come from the gateway ${gateways.join(", ")} for half a minute, so it is unknown whether the statements of its clients work`,
          advice: "The node keeps asking.",
        },
      ];
}
