/** A shard's jobs, which its leader keeps. The leader may change at any time, often because of the job. */
import { messageOf, sleep } from "@quorate/common";
import type { JobsView } from "@quorate/config/jobs.ts";
import { manage, type ReplyOf, type RequestOf } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { presentJobs } from "./view.ts";

export type SeenJobs = JobsView & {
  /** Each node that answers runs jobs. */
  readonly isSupported: boolean;
  /** The address of the node that can commit. */
  readonly address: string | undefined;
};

const askTimeoutMs = 10_000;
/** The other nodes get this long to answer after the leader has. */
const patienceMs = 2_000;
const againMs = 200;

/** It wakes no node. */
export async function lookAtJobs({ file }: Shard): Promise<SeenJobs> {
  const answers: (ReplyOf<"describe"> & { readonly address: string })[] = [];
  const enough = Promise.withResolvers<void>();
  const asked = file.nodes.map(grpcAddress).map(async (address) => {
    const described = await manage(address, "describe", {}, askTimeoutMs);
    answers.push({ ...described, address });
    if (described.jobs?.isLeader === true) {
      setTimeout(enough.resolve, patienceMs).unref();
    }
  });
  await Promise.race([Promise.allSettled(asked), enough.promise]);
  const view = presentJobs(answers);
  return {
    ...view,
    isSupported: answers.every(({ jobs }) => jobs !== undefined),
    address: view.isLeader ? answers.find(({ jobs }) => jobs === view)?.address : undefined,
  };
}

export interface JobStore {
  /** Tries again until the time is over. Undefined: the nodes have gone back to a release without jobs. */
  ask(request: RequestOf<"job">, timeoutMs: number): Promise<ReplyOf<"job"> | undefined>;
}

/** `find`: the shard as it is now, because its nodes come and go. */
export function storeOf(first: Shard, find: () => Promise<Shard>, leader?: string): JobStore {
  let shard = first;
  let address = leader;
  const askOnce = async (request: RequestOf<"job">): Promise<ReplyOf<"job"> | undefined> => {
    let to = address;
    if (to === undefined) {
      const seen = await lookAtJobs(shard);
      to = seen.address;
      if (to === undefined && !seen.isSupported) {
        return undefined;
      }
    }
    if (to === undefined) {
      shard = await find().catch(() => shard);
      throw new Error("no node can commit");
    }
    address = to;
    return manage(to, "job", request, askTimeoutMs);
  };
  return {
    async ask(request, timeoutMs) {
      const untilMs = performance.now() + timeoutMs;
      for (;;) {
        try {
          return await askOnce(request);
        } catch (error) {
          address = undefined;
          if (performance.now() >= untilMs) {
            throw cliErrors.error(
              "no_leader",
              `${shard.file.cluster} can't store the job (${messageOf(error)}): see "quorate status"`,
            );
          }
          await sleep(againMs);
        }
      }
    },
  };
}
