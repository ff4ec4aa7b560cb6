/** Holds one conversation with a gateway, and injects its faults. */
import { poll } from "@quorate/common";
import { type Dialogue, type Exchange, errorOf, statusOf } from "./dialogue.ts";
import { type Entrance, login } from "./login.ts";
import { query } from "./messages.ts";
import type { Transcript } from "./replay.ts";
import type { Fault, Script } from "./script.ts";
import type { Stage } from "./stage.ts";

/** For what fails while the leader changes or the pool is exhausted, and can be repeated. */
export async function persist<Result>(what: string, attempt: () => Promise<Result>): Promise<Result> {
  let last: unknown;
  const once = () =>
    attempt().then(
      (result) => ({ result }),
      (error: unknown) => {
        last = error;
        return undefined;
      },
    );
  return (await poll(once, { what, timeoutMs: 120_000, intervalMs: 100, seen: () => String(last) })).result;
}

export class Play implements Transcript {
  readonly events: (Exchange | string)[] = [];
  readonly #stage: Stage;
  readonly #script: Script;
  readonly #user: string;
  readonly #gateway: number;
  #dialogue: Dialogue | undefined;

  constructor(stage: Stage, script: Script, user: string) {
    this.#stage = stage;
    this.#script = script;
    this.#user = user;
    this.#gateway = script.pool === "cut" ? stage.relayed() : script.seed % stage.gateways.length;
  }

  get ending(): string | undefined {
    return this.#dialogue?.ending;
  }

  /** A request has been sent, and its answer hasn't come. */
  get isInFlight(): boolean {
    return this.#dialogue?.isWaiting === true && !this.#dialogue.client.closed;
  }

  #entrance(offset = 0): Entrance {
    const { gateways } = this.#stage;
    return gateways[(this.#gateway + offset) % gateways.length] as Entrance;
  }

  async run(): Promise<void> {
    const parameters = { user: this.#user, ...this.#script.startup };
    const dialogue = await persist("a login", () => login(this.#entrance(), parameters));
    this.#dialogue = dialogue;
    try {
      for (const step of this.#script.steps) {
        if (dialogue.ending !== undefined) {
          return;
        }
        if (step.kind === "migrate") {
          await persist("a migration", () => this.#migrate(step.sql));
          this.events.push(step.sql);
          continue;
        }
        const lift = await this.#inject(step.fault);
        this.events.push(...dialogue.send(step.messages));
        await dialogue.settle().finally(lift);
      }
    } finally {
      dialogue.client.close();
    }
  }

  async #migrate(sql: string): Promise<void> {
    const other = await login(this.#entrance(1), { user: "shared" });
    const [exchange] = other.send([query(sql)]) as [Exchange];
    await other.settle().finally(() => other.client.close());
    if (statusOf(exchange) !== "I" || errorOf(exchange) !== undefined) {
      throw new Error(errorOf(exchange) ?? other.ending);
    }
  }

  /** Returns what ends the fault. */
  async #inject(fault: Fault | undefined): Promise<() => void> {
    const { relay } = this.#stage;
    const user = this.#user;
    if (fault?.kind === "cut") {
      relay.arm(user, fault);
      return () => relay.disarm(user);
    }
    if (fault?.kind === "exhausted pool") {
      // If the conversation holds the pool's only connection, the neighbour is refused instead.
      const neighbour = await login(this.#entrance(), { user }).catch(() => undefined);
      neighbour?.send([query("begin; select")]);
      await neighbour?.settle();
      return () => neighbour?.client.close();
    }
    if (fault?.kind === "idle cut") {
      relay.cutAll(user);
    }
    return () => {};
  }
}
