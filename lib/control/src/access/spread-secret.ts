/** One secret on the nodes of one cluster: what they have, and a new state for all of them. */
import { codeOf, conditionOf, messageOf, poll } from "@quorate/common";
import type { Rotatable, SecretState, SecretStates } from "@quorate/config/secret-rotation.ts";
import { manage } from "@quorate/proto/management.ts";
import { type ClusterNode, type Deployment, filesOf, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";

const askTimeoutMs = 5_000;
const leaderTimeoutMs = 60_000;

/** `work` may be repeated: the leader may change meanwhile. */
export function withLeader<T>(cluster: Shard, work: (leader: ClusterNode) => Promise<T>): Promise<T> {
  let problem: unknown;
  const attempt = async (): Promise<[T] | undefined> => {
    try {
      return [await work(await leaderNode(cluster))];
    } catch (error) {
      problem = error;
      // SQL's refusals have the classes 0A, 22, 2B and 42.
      if (
        conditionOf(error) === "concurrent_change" ||
        conditionOf(error) === "major_upgrade" ||
        /^(0A|22|2B|42)/.test(codeOf(error) ?? "")
      ) {
        throw error;
      }
      return undefined;
    }
  };
  const seen = (): string => messageOf(problem);
  const what = `a leader of ${cluster.file.cluster} that can commit`;
  return poll(attempt, { what, timeoutMs: leaderTimeoutMs, intervalMs: 300, seen }).then(
    ([result]) => result,
  );
}

/** For each secret the newest state among the nodes that answer. Empty if none does. */
export async function newestSecrets({ file }: Shard): Promise<SecretStates> {
  const replies = await Promise.all(
    file.nodes.map((node) => manage(grpcAddress(node), "secrets", {}, askTimeoutMs).catch(() => undefined)),
  );
  const all = replies.flatMap((reply) => Object.entries(reply?.states ?? {}));
  return Object.fromEntries(all.toSorted(([, a], [, b]) => a.version - b.version));
}

export class SharedSecret {
  readonly cluster: Deployment;
  readonly #name: Rotatable;
  #state: SecretState;
  /** The version in the cluster's record. */
  #noted: number;
  #away: readonly string[] = [];

  private constructor(cluster: Deployment, name: Rotatable, state: SecretState, noted: number) {
    this.cluster = cluster;
    this.#name = name;
    this.#state = state;
    this.#noted = noted;
  }

  static async open(cluster: Deployment, name: Rotatable): Promise<SharedSecret> {
    await leaderNode(cluster);
    const record = await withLeader(cluster, (leader) => manage(grpcAddress(leader), "record", {}));
    const state = (await newestSecrets(cluster))[name];
    if (state === undefined) {
      throw cliErrors.error("refused", `${cluster.file.cluster} has no secret ${name}`);
    }
    return new SharedSecret(cluster, name, state, record.secrets?.[name]?.version ?? 0);
  }

  get state(): SecretState {
    return this.#state;
  }

  /** An interrupted command has announced a state that no node got. */
  get isAnnounced(): boolean {
    return this.#noted > this.#state.version;
  }

  /** Nodes that the last change hasn't reached. They ask the others. */
  get away(): readonly string[] {
    return this.#away;
  }

  /** Returns when most nodes have it. The record comes first, so commands take turns, and absent nodes learn of it. */
  async change(to: Omit<SecretState, "version">): Promise<void> {
    const [{ cluster }, name, from] = [this, this.#name, this.#noted];
    // By the clock, so that two commands at once don't choose the same one.
    const state = { ...to, version: Math.max(from + 1, this.#state.version + 1, Date.now()) };
    await withLeader(cluster, (leader) => manage(grpcAddress(leader), "noteSecret", { name, from, state }));
    betweenSteps();
    await filesOf(cluster).storeSecret(name, state);
    const put = (node: ClusterNode): Promise<{ id: string; why: string }[]> =>
      manage(grpcAddress(node), "putSecret", { name, state }, askTimeoutMs).then(
        () => [],
        async (error: unknown) => {
          const problem = { id: node.id, why: messageOf(error) };
          // One that answers, but can't take it, wouldn't catch up either.
          if (codeOf(error) === "rpc_internal" && /\bE[A-Z]{4,}\b/.test(problem.why)) {
            throw cliErrors.error(
              "refused",
              `${node.id} can't store the secret: ${problem.why}. Fix that, and repeat the command`,
            );
          }
          return [problem];
        },
      );
    const failed = (await Promise.all(cluster.file.nodes.map(put))).flat();
    if (failed.length > cluster.file.nodes.length / 2) {
      const why = failed.map(({ id, why }) => `${id}: ${why}`).join("; ");
      throw cliErrors.error("refused", `too few nodes have stored the secret (${why}): repeat the command`);
    }
    [this.#state, this.#noted, this.#away] = [state, state.version, failed.map(({ id }) => id)];
    betweenSteps();
  }
}

/** Gateways use home's password and token on all shards, so a shard that joins gets those that were rotated. */
export async function shareSecrets(home: Deployment, shards: readonly Deployment[]): Promise<void> {
  const rotated = Object.entries(await newestSecrets(home)).filter(([, { version }]) => version > 0);
  for (const shard of rotated.length === 0 ? [] : shards) {
    const has = await newestSecrets(shard);
    for (const [name, { value, next, former }] of rotated) {
      const own = has[name];
      // Each shard has its own replication. One that takes part in a rotation is left to that command.
      if (name !== "replication" && own?.version === 0) {
        await (await SharedSecret.open(shard, name as Rotatable)).change({ value, next, former });
      }
    }
  }
}
