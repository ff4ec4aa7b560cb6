/** The threads of aside-thread.ts. They start when they are needed, and end when they are idle. */
import { Worker as Thread } from "node:worker_threads";
import { messageOf } from "@quorate/common";
import { Failure, failure } from "../connections/messages.ts";
import type { Answered, Asked, Steps } from "./planner-thread.ts";

const idleMs = 30_000;
const heapMb = 2_048;
/** Shorter texts have a thread of their own, where they wait for none that takes seconds. */
const longestQuick = 128 * 1024;

export const notPlanned = (why: string): Failure =>
  failure({
    code: "54001",
    message: `this statement is too complex to find its shard: ${why}`,
    hint: "Split it into several statements.",
  });

class Planner {
  #thread: Thread | undefined;
  readonly #asked = new Map<number, PromiseWithResolvers<unknown>>();
  #nextId = 0;
  #timer: NodeJS.Timeout | undefined;

  ask(step: keyof Steps, input: unknown): Promise<unknown> {
    clearTimeout(this.#timer);
    this.#thread ??= this.#start();
    const [id, answer] = [this.#nextId++, Promise.withResolvers<unknown>()];
    this.#thread.postMessage({ id, step, input } satisfies Asked);
    this.#asked.set(id, answer);
    return answer.promise;
  }

  #start(): Thread {
    const thread = new Thread(new URL("./planner-thread.ts", import.meta.url), {
      resourceLimits: { maxOldGenerationSizeMb: heapMb },
    });
    thread.on("message", (answered: Answered) => this.#hear(answered));
    thread.on("error", (error) => {
      if (this.#thread === thread) {
        this.#thread = undefined;
        for (const id of [...this.#asked.keys()]) {
          this.#hear({ id, error: messageOf(error) });
        }
      }
    });
    thread.unref();
    return thread;
  }

  #hear({ id, result, error }: Answered): void {
    const answer = this.#asked.get(id);
    this.#asked.delete(id);
    if (error === undefined) {
      answer?.resolve(result);
    } else {
      answer?.reject(typeof error === "string" ? notPlanned(error) : new Failure(Buffer.from(error)));
    }
    if (this.#asked.size === 0) {
      this.#timer = setTimeout(() => {
        void this.#thread?.terminate();
        this.#thread = undefined;
      }, idleMs).unref();
    }
  }
}

const [quick, slow] = [new Planner(), new Planner()];

export function askPlanner<Step extends keyof Steps>(
  step: Step,
  input: Parameters<Steps[Step]>[0],
): Promise<ReturnType<Steps[Step]>> {
  const { length } = typeof input === "string" ? input : input.text;
  return (length > longestQuick ? slow : quick).ask(step, input) as Promise<ReturnType<Steps[Step]>>;
}
