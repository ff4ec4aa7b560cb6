/**
 * Shards sleep only together, because each may need the others' decisions, sequences and restore points. This is the
 * way to their leaders during a suspension. It also wakes them whenever this shard is awake, so that nothing depends on
 * the survival of the leader that began a suspension.
 */
import { messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodeStatus } from "@quorate/proto";
import type { ShardRequest, SleepManner, SleepStep } from "@quorate/proto/shards.ts";
import type { Party } from "../sleep/steps.ts";
import type { Shards } from "./other-shards.ts";

/** The first steps wait for backups. During the later ones clients wait, and each party has its own limit. */
const stepMs = 45_000;
const askMs = 8_000;
const firstPauseMs = 500;
const longestPauseMs = 10_000;

export class ShardSleep {
  readonly #shard: string;
  readonly #others: Shards;
  readonly #ticker = new Ticker(firstPauseMs, () => this.#wakeOthers());
  /** This lives for as long as the node is waking or leading without interruption. */
  #duty: { readonly situation: string; readonly awake: Set<string>; rounds: number } | undefined;
  /** Whoever has woken this node also wakes all others. */
  #wokenInTerm: number | undefined;

  constructor(shard: string, others: Shards) {
    this.#shard = shard;
    this.#others = others;
  }

  /** `members`: undefined if all listed shards are. */
  parties(members: readonly string[] | undefined, attempt: string, manner: SleepManner): Party[] {
    return this.#names(members).map((shard) => ({
      take: async (step: SleepStep) => {
        const request = { step, attempt, manner };
        const { obstacles } = await this.#ask(shard, request, step === "release" ? askMs : stepMs);
        return obstacles;
      },
    }));
  }

  /** A shard that doesn't answer counts as idle, so that the attempt names it as an obstacle. */
  async idleMs(members: readonly string[] | undefined): Promise<number> {
    const request = { step: "use", attempt: "", manner: "idle" } as const;
    const replies = await Promise.all(this.#names(members).map((shard) => this.#ask(shard, request, askMs)));
    return Math.min(...replies.map(({ idleMs }) => idleMs));
  }

  #names(members?: readonly string[]): string[] {
    return (members ?? this.#others.all().map(({ name }) => name)).filter((name) => name !== this.#shard);
  }

  #ask(shard: string, request: Omit<ShardRequest<"sleep">, "asker">, timeoutMs: number) {
    const asker = { shard: this.#shard, identifier: "0" };
    return this.#others.ask([shard], "sleep", { ...request, asker }, timeoutMs).catch((error: unknown) => {
      return { idleMs: Infinity, obstacles: [`the shard ${shard} can't take part (${messageOf(error)})`] };
    });
  }

  wasWokenByShard({ promisedTerm }: NodeStatus): void {
    this.#wokenInTerm = promisedTerm;
  }

  /** A node begins as soon as it wakes, so that all shards hold their elections at the same time. */
  noticed({ sleep, state, promisedTerm }: NodeStatus): void {
    const wakes = sleep === "waking" && this.#wokenInTerm !== promisedTerm;
    const situation = `${sleep} ${promisedTerm}`;
    if (!wakes && !(sleep === undefined && state === "leader")) {
      this.end();
    } else if (this.#duty?.situation !== situation) {
      this.#duty = { situation, awake: new Set(), rounds: 0 };
      this.#ticker.runIn(0);
    }
  }

  /** A shard whose leader has answered can't fall asleep without this one, so it isn't asked again. */
  async #wakeOthers(): Promise<number | undefined> {
    const duty = this.#duty;
    if (duty === undefined) {
      return undefined;
    }
    const left = (): string[] => this.#names().filter((shard) => !duty.awake.has(shard));
    const wake = async (shard: string): Promise<void> => {
      if (
        await this.#others.ask([shard], "wake", {}).then(
          () => true,
          () => false,
        )
      ) {
        duty.awake.add(shard);
      }
    };
    await Promise.all(left().map(wake));
    if (duty === this.#duty && left().length === 0) {
      void this.#ticker.stop();
    }
    return Math.min(longestPauseMs, firstPauseMs * 2 ** duty.rounds++);
  }

  end(): void {
    this.#duty = undefined;
    void this.#ticker.stop();
  }
}
