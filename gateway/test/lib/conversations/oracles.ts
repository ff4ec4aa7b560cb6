/** The two checks of a conversation: its answers are those of a direct connection, and so are its stored transactions. */
import { type Exchange, errorOf, statusOf } from "./dialogue.ts";
import type { Outcome } from "./reference.ts";
import { Replay, type Replayed, type Transcript, Untrue } from "./replay.ts";
import type { Stored } from "./stored.ts";

const maxReplays = 400;

/**
 * A Describe that fails may or may not have told the parameters before. An error's context names a function by the search
 * path with which its process first called it, and the reference reuses its processes, too. A client's
 * Parse that breaks a COPY may reach the server behind a Close.
 */
export function comparable(lines: readonly string[]): string[] {
  return lines
    .filter((line, at) => !(line.startsWith("t ") && lines[at + 1]?.startsWith("E ")))
    .map((line) => line.replace("|WPL/pgSQL function public.", "|WPL/pgSQL function "))
    .map((line) => line.replace(/unexpected message type 0x\w+/, "unexpected message type"));
}

function linesOf({ message, answers, parameters }: Exchange, partly: boolean, like: Exchange): string[] {
  if (partly) {
    return answers.slice(0, answers.findLastIndex((line) => line.startsWith("C ")) + 1);
  }
  // After a lost transaction, the server that gets the rest of such a query warns that it has nothing to roll back.
  const mayWarn = message.sql?.startsWith("rollback; ") === true && /^N .*\|C25P01\|/.test(answers[0] ?? "");
  const lines = comparable(answers.slice(mayWarn ? 1 : 0));
  return like.parameters === undefined ? lines : [...lines, `with the settings ${parameters}`];
}

function checkAnswers({ exchanges }: Outcome): Untrue | undefined {
  for (const [{ like, partly = false }, direct] of exchanges) {
    if (like === undefined) {
      continue;
    }
    const [wanted, got] = [linesOf(direct, partly, like), linesOf(like, partly, like)];
    const at = wanted.findIndex((line, index) => line !== got[index]);
    if (at >= 0 || got.length > wanted.length) {
      const [one, other] = [wanted, got].map((lines) =>
        JSON.stringify(lines[at < 0 ? wanted.length : at] ?? ""),
      );
      return new Untrue(`a direct connection answers ${one}, but the gateway answered ${other}`, like);
    }
  }
  return undefined;
}

/** Whether these messages have ended a transaction in another way than by a rollback. */
function hasCommitted(run: readonly Exchange[]): boolean {
  let isUndone = false;
  for (const exchange of run) {
    const tags = exchange.answers.filter((line) => line.startsWith("C "));
    isUndone ||= errorOf(exchange) !== undefined || tags.at(-1) === "C ROLLBACK\0";
    const status = statusOf(exchange);
    if (
      tags.some((tag) => /^C (COMMIT|PREPARE TRANSACTION|CALL|DISCARD ALL)/.test(tag)) ||
      (status === "I" && !isUndone)
    ) {
      return true;
    }
    isUndone &&= status === undefined;
  }
  return false;
}

function checkStored({ exchanges, stored: wanted }: Outcome, stored: Stored): Untrue | undefined {
  const shown = ({ transactions, prepared }: Stored): string =>
    `${transactions || "nothing"}${prepared && ` (still prepared: ${prepared})`}`;
  if (shown(wanted) !== shown(stored)) {
    return new Untrue(`by its answers the client has stored ${shown(wanted)}, but there is ${shown(stored)}`);
  }
  for (const [told, run] of Map.groupBy(exchanges, ([{ commitsFor }]) => commitsFor)) {
    if (told !== undefined && !hasCommitted(run.map(([, exchange]) => exchange))) {
      return new Untrue("the client was told that this request was committed, but it wasn't", told);
    }
  }
  return undefined;
}

/** The next combination of choices, or undefined after the last. */
function nextChoices(choices: readonly number[], alternatives: readonly number[]): number[] | undefined {
  const at = alternatives.findIndex((count, index) => (choices[index] ?? 0) + 1 < count);
  return at < 0
    ? undefined
    : alternatives.map((_, index) => (index < at ? 0 : (choices[index] ?? 0) + Number(index === at)));
}

/** Throws `Untrue` unless some replay explains both the answers and the stored rows. */
export async function judge(
  transcript: Transcript,
  stored: Stored,
  run: (steps: readonly (Replayed | string)[]) => Promise<Outcome>,
): Promise<void> {
  // A session that ends after an answer from the log isn't told the settings which that commit has changed.
  const last = transcript.events.findLast((each) => typeof each !== "string" && "parameters" in each);
  for (const each of transcript.ending === undefined ? [] : transcript.events) {
    if (typeof each === "object" && typeof last === "object" && each.batch === last.batch) {
      delete each.parameters;
    }
  }
  const objections: Untrue[] = [];
  let choices: number[] | undefined = [];
  while (choices !== undefined && objections.length < maxReplays) {
    const replay: Replay = new Replay(transcript, choices);
    const outcome = await run(replay.steps);
    const objection = checkAnswers(outcome) ?? checkStored(outcome, stored);
    if (objection === undefined) {
      return;
    }
    objections.push(objection);
    choices = nextChoices(choices, replay.alternatives);
  }
  // The replay that agrees for longest is the most likely one.
  const placeOf = ({ at }: Untrue): number => (at === undefined ? Infinity : transcript.events.indexOf(at));
  throw objections.reduce((best, each) => (placeOf(each) > placeOf(best) ? each : best));
}
