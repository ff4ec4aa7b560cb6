/** A batch of work on many clusters. It collects the failures, so that one cluster doesn't hold up the others. */
import { messageOf } from "@quorate/common";
import { cliErrors } from "@quorate/control/error-codes.ts";
import type { Fleet } from "./fleet-file.ts";
import type { Hindrance } from "./orders.ts";
import type { Entry } from "./register.ts";

export const titleOf = ({ name, cluster }: Pick<Entry, "name" | "cluster">): string =>
  name ?? `the spare ${cluster}`;

export class Batch {
  readonly #problems: string[] = [];

  note(problem: string): void {
    this.#problems.push(problem);
  }

  /** Nothing more is expected of a host that is drained. */
  noteHosts({ draining }: Fleet, hindrances: readonly Hindrance[]): void {
    this.#problems.push(...hindrances.filter(({ id }) => !draining.includes(id)).map(({ text }) => text));
  }

  async attempt(about: string, work: () => Promise<unknown>): Promise<void> {
    await work().catch((error: unknown) => this.note(`${about}: ${messageOf(error)}`));
  }

  /** Throws if anything is left. */
  finish(): void {
    if (this.#problems.length > 0) {
      throw cliErrors.error(
        "refused",
        ["some work is left. Fix the reasons, then run the command again:", ...this.#problems].join("\n  "),
      );
    }
  }
}
