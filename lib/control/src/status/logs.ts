/** quorate logs [ID]: without an ID the story of the whole cluster, merged by time. */

import { messageOf, readLog, sleep } from "@quorate/common";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { LogLocation, NodeLog, ProcessLog } from "../deployment/provider.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { reporter, warn } from "../report.ts";
import { mergeStories, readComponentLine, readPostgresLine, type StoryLine } from "./log-lines.ts";

export type LogOptions = {
  readonly lines?: number;
  readonly follow?: boolean;
  readonly postgres?: boolean;
  readonly shard?: string;
};

type LogSource = {
  readonly source: string;
  readonly file: LogLocation;
  readonly read: (source: string, line: string, previousMs: number) => StoryLine;
};

const followMs = 500;
const askTimeoutMs = 5_000;

function sourcesOf(cluster: Deployment, id: string | undefined, options: LogOptions): LogSource[] {
  const { file } = cluster;
  const sourceOf = (part: NodeLog | ProcessLog, name: string): LogSource[] => {
    const log = cluster.provider.logOf(cluster, part, name);
    if (log === undefined) {
      return [];
    }
    return part === "postgres"
      ? [{ source: `${name}/pg`, file: log, read: readPostgresLine }]
      : [{ source: name, file: log, read: readComponentLine }];
  };
  const node = (nodeId: string, postgres: boolean): LogSource[] => [
    ...sourceOf("sidecar", nodeId),
    ...(postgres ? sourceOf("postgres", nodeId) : []),
  ];
  if (id === undefined) {
    const supervisor = file.shards === undefined ? "supervisor" : `${file.cluster}/super`;
    return [
      ...sourceOf("supervisor", supervisor),
      ...file.orchestrators.flatMap((each) => sourceOf("orchestrator", each.id)),
      ...file.nodes.flatMap((each) => node(each.id, options.postgres === true)),
    ];
  }
  if (file.nodes.some((each) => each.id === id)) {
    return node(id, options.postgres !== false);
  }
  if (file.orchestrators.some((each) => each.id === id)) {
    return sourceOf("orchestrator", id);
  }
  if (file.gateways.some((each) => each.id === id)) {
    return sourceOf("gateway", id);
  }
  return [];
}

class Tail {
  readonly source: LogSource;
  #offset: number | null = null;
  #answers = true;
  #lastMs = 0;

  constructor(source: LogSource) {
    this.source = source;
  }

  get answers(): boolean {
    return this.#answers;
  }

  /** Complete lines since the last call; the first call gets the end of the log. */
  async next(): Promise<StoryLine[]> {
    const { file, source, read } = this.source;
    try {
      const { lines, offset } = await (typeof file === "string"
        ? readLog(file, this.#offset)
        : manage(file.address, "log", { of: file.of, offset: this.#offset }, askTimeoutMs));
      this.#offset = offset;
      this.#answers = true;
      return lines.map((line) => {
        const story = read(source, line, this.#lastMs);
        this.#lastMs = story.timeMs;
        return story;
      });
    } catch (error) {
      if (this.#answers) {
        warn(`the log of ${source} is missing here: ${messageOf(error)}`);
      }
      this.#answers = false;
      return [];
    }
  }
}

export async function logs(
  cluster: Deployment,
  id: string | undefined,
  options: LogOptions,
): Promise<undefined> {
  const shards = options.shard === undefined ? await listedShards(cluster) : [cluster];
  const tails = shards.flatMap((each) => sourcesOf(each, id, options)).map((source) => new Tail(source));
  if (tails.length === 0) {
    const parts = shards.flatMap(({ file }) => [...file.nodes, ...file.orchestrators, ...file.gateways]);
    const known = parts.map((each) => each.id).join(", ");
    throw cliErrors.error("unknown_node", `there are no logs of "${id}": choose one of ${known}`);
  }
  const next = async () => mergeStories(await Promise.all(tails.map((tail) => tail.next())));
  const story = await next();
  if (!tails.some(({ answers }) => answers)) {
    throw cliErrors.error("node_unreachable", "no log can be read from here: look on the machine itself");
  }
  for (const line of story.slice(-(options.lines ?? 100))) {
    await reporter().event({ kind: "log", line });
  }
  let follows = options.follow === true;
  for (const signal of follows ? (["SIGINT", "SIGTERM", "SIGHUP"] as const) : []) {
    process.once(signal, () => {
      follows = false;
    });
  }
  while (follows) {
    await sleep(followMs);
    for (const line of await next()) {
      await reporter().event({ kind: "log", line });
    }
  }
}
