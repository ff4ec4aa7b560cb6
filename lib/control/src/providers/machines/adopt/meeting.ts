/**
 * How the machines of a takeover agree on its moment. Each of the others must stop following before the old primary is
 * closed, or it would replay WAL that the new cluster doesn't have. They ask the first machine as for a join, and add
 * how far they are. Until it has a node, that machine answers with an order.
 */
import { hostPort, messageOf, poll, QuorateError, sleep } from "@quorate/common";
import { handleOf, keyOf, tokenLifeMs, type Welcome } from "@quorate/config/joining.ts";
import { z } from "zod";
import type { Position } from "../../../adopt/primary.ts";
import { parseAddresses } from "../../../deployment/places.ts";
import { cliErrors } from "../../../error-codes.ts";
import { counted, say } from "../../../report.ts";
import { answerJoins, post } from "../greeting.ts";
import type { Machine } from "../node-files.ts";

const stageSchema = z.enum(["new", "following", "stopped"]);
export type Stage = z.infer<typeof stageSchema>;

const orderSchema = z.object({
  system: z.string(),
  /** The sections of the backups, so that a machine can test them before the pause. */
  backup: z.record(z.string(), z.unknown()).optional(),
  /** With it, the order is to replay at least so far on this timeline, and to stop. Without it, to follow. */
  stopAfter: z.object({ timeline: z.string(), lsn: z.string() }).optional(),
});
export type Order = z.infer<typeof orderSchema>;

const requestSchema = z.object({ handle: z.string(), stage: stageSchema.optional() });
const stopTimeoutMs = 600_000;
const silenceMs = 180_000;
const askMs = 250;

/** The first machine's side. */
export class Meeting {
  readonly #stages: Map<string, Stage>;
  #order: Order;
  #close: () => void = () => undefined;

  constructor(tokens: readonly string[], order: Order) {
    this.#stages = new Map(tokens.map((token) => [handleOf(keyOf(token)), "new"]));
    this.#order = order;
  }

  async listen(machine: Machine, welcome: Welcome): Promise<void> {
    this.#close = await answerJoins(machine, welcome, (body) => this.answer(body));
  }

  answer(body: unknown): readonly [status: number, json: object] {
    const { handle = "", stage } = requestSchema.safeParse(body).data ?? {};
    if (!this.#stages.has(handle)) {
      return [
        403,
        { problem: 'the token is wrong. Use one that the running "quorate node init" has printed' },
      ];
    }
    if (stage === undefined) {
      return [
        403,
        { problem: 'it is about to take over from a primary. Run "quorate node follow URL" here first' },
      ];
    }
    // A machine that was stopped for an earlier attempt must catch up again.
    const isStale = stage === "stopped" && this.#order.stopAfter === undefined;
    this.#stages.set(handle, isStale ? "new" : stage);
    return [503, { problem: "the takeover has not happened yet", order: this.#order }];
  }

  lacking(stage: Stage): number {
    return [...this.#stages.values()].filter((each) => each !== stage).length;
  }

  async #until(stage: Stage, what: string, timeoutMs: number): Promise<void> {
    let said = 0;
    const areAll = (): boolean => {
      const lacking = this.lacking(stage);
      if (lacking !== said && lacking > 0) {
        say(`waiting for ${counted(lacking, "machine")} ${what}`);
      }
      said = lacking;
      return lacking === 0;
    };
    await poll(areAll, { what: `the other machines ${what}`, timeoutMs, intervalMs: 50 });
  }

  untilAllFollow(): Promise<void> {
    return this.#until("following", "to join", tokenLifeMs);
  }

  stopAll({ timeline, lsn }: Position): Promise<void> {
    this.#order = { ...this.#order, stopAfter: { timeline, lsn } };
    return this.#until("stopped", "to stop following", stopTimeoutMs);
  }

  [Symbol.dispose](): void {
    this.#close();
  }
}

/**
 * Another machine's side. `obey` gets each order that its stage doesn't meet yet, with this machine's address. Returns
 * when a node answers at that place.
 */
export async function attendMeeting(
  through: string,
  handle: string,
  first: Stage,
  obey: (order: Order, ownAddress: string) => Promise<void>,
): Promise<void> {
  let [stage, heardMs, problem] = [first, performance.now(), ""];
  while (performance.now() - heardMs < silenceMs) {
    for (const { host, ports } of parseAddresses(through)) {
      const request = { host, port: ports.http, path: "/authority", rejectUnauthorized: false };
      const answer = await post(request, { handle, stage }).catch((error: unknown) => {
        if (error instanceof QuorateError) {
          throw error;
        }
        const line = `${hostPort(host, ports.http)}: ${messageOf(error)}`;
        if (problem === "" && stage !== "stopped") {
          say(`waiting for ${line}`);
        }
        problem = line;
      });
      if (answer === undefined) {
        continue;
      }
      const { order } = z.object({ order: orderSchema.optional() }).parse(answer.json);
      if (order === undefined) {
        return;
      }
      const wanted = order.stopAfter === undefined ? "following" : "stopped";
      if (stage !== wanted) {
        await obey(order, answer.ownAddress);
        stage = wanted;
      }
      heardMs = performance.now();
    }
    await sleep(askMs);
  }
  throw cliErrors.error(
    "node_unreachable",
    `the first machine has not answered for ${silenceMs / 1_000} s (${problem}). Look at its output, then run this command again`,
  );
}
