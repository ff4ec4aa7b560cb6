/**
 * Commands of the console that count in every process while clients go from one to the next: whoever pauses a database
 * means all of its connections.
 */
import type { Answered } from "../stats/table.ts";
import type { Channel } from "./channel.ts";

export type Here = (words: readonly string[]) => Promise<Answered>;
/** Carries out a command here, and in the other processes if it counts there. */
export type Spread = (words: readonly string[], here: Here) => Promise<Answered>;

const shared: ReadonlySet<string> = new Set(["PAUSE", "PAUSED", "RESUME", "BAN", "UNBAN"]);
const answerMs = 5_000;
const late = Symbol("late");

export class SharedCommands {
  /** Those that the process before may not have got when it told its orders. */
  readonly #underWay = new Set<readonly string[]>();
  readonly #connected: Promise<void>;
  #connect = (): void => undefined;
  #older: Channel | undefined;
  #newer: Channel | undefined;

  /** `follows`: there is a process before this one, which will be heard. */
  constructor(follows: boolean) {
    this.#connected = new Promise((resolve) => {
      this.#connect = resolve;
    });
    if (!follows) {
      this.#connect();
    }
  }

  /** Undefined: it has ended before it was heard. */
  setOlder(channel: Channel | undefined): void {
    this.#older = channel;
    this.#connect();
  }

  setNewer(channel: Channel): void {
    this.#newer = channel;
  }

  async spread(words: readonly string[], here: Here): Promise<Answered> {
    if (!shared.has(words[0]?.toUpperCase() ?? "")) {
      return here(words);
    }
    this.#underWay.add(words);
    const own = here(words);
    await this.#connected;
    const answer = await together(own, [this.#older, this.#newer], words);
    this.#underWay.delete(words);
    return answer;
  }

  /** The orders of the process before have replaced ours: what came meanwhile counts nevertheless. */
  repeat(here: Here): void {
    for (const words of this.#underWay) {
      void here(words);
    }
  }

  /** From another process: it goes on in the same direction. */
  passOn(words: readonly string[], from: Channel, here: Here): Promise<Answered> {
    return together(here(words), [from === this.#older ? this.#newer : this.#older], words);
  }
}

async function together(
  own: Promise<Answered>,
  channels: readonly (Channel | undefined)[],
  words: readonly string[],
): Promise<Answered> {
  const [answer, ...others] = await Promise.all([own, ...channels.map((each) => ask(each, words))]);
  if ("error" in answer) {
    return answer;
  }
  if (others.includes(late)) {
    return { error: "the other process of this gateway has not answered: give the command again" };
  }
  const more = others.flatMap((each) => (typeof each === "object" && "rows" in each ? each.rows : []));
  return { ...answer, rows: [...answer.rows, ...more] };
}

/** Undefined: the process has ended, or doesn't know such commands. */
async function ask(
  channel: Channel | undefined,
  words: readonly string[],
): Promise<Answered | typeof late | undefined> {
  if (channel === undefined) {
    return undefined;
  }
  let timer: NodeJS.Timeout | undefined;
  const patience = new Promise<typeof late>((resolve) => {
    timer = setTimeout(resolve, answerMs, late);
  });
  const answer = await Promise.race([channel.ask({ kind: "command", words }), patience]);
  clearTimeout(timer);
  return answer as Answered | typeof late | undefined;
}
