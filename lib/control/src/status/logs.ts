/** quorate logs [ID]: without an ID the story of the whole cluster, merged by time. */

import { messageOf, momentExamples, parseMoment, readLog, sleep } from "@quorate/common";
import {
  dateLines,
  type FoundLines,
  type LogFilter,
  type LogLevel,
  type LogLine,
  matchesFilter,
  searchLog,
} from "@quorate/common/log-search.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { LogLocation, NodeLog, ProcessLog } from "../deployment/provider.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { reporter, warn } from "../report.ts";
import { mergeStories, readComponentLine, readPostgresLine, type StoryLine } from "./log-lines.ts";

export type LogOptions = {
  readonly lines?: number;
  readonly follow?: boolean;
  readonly postgres?: boolean;
  readonly shard?: string;
  readonly since?: string;
  readonly until?: string;
  readonly level?: LogLevel;
};

export type LogSource = {
  readonly source: string;
  readonly part: NodeLog | ProcessLog;
  readonly file: LogLocation;
};

const followMs = 500;
const askTimeoutMs = 5_000;
/** A filter may have to read all rotated files. */
const searchTimeoutMs = 20_000;
const defaultLines = 100;
/** With --since, people expect everything from then on. */
const defaultLinesSince = 10_000;

/** Besides a moment, it takes "2h" for two hours ago, and "03:00" for the last time that it was 03:00. */
function timeOf(option: string, text: string, nowMs: number): number {
  const readings = [text, `${text} ago`, `today ${text}`, `yesterday ${text}`]
    .flatMap((each) => parseMoment(each, nowMs) ?? [])
    .map((micros) => Number(micros / 1_000n));
  const timeMs = readings.find((each) => each <= nowMs) ?? readings[0];
  if (timeMs === undefined) {
    throw bad(`${option} ${text}: give a time like 30min, 03:00, ${momentExamples}`);
  }
  return timeMs;
}

export function filterOf({ since, until, level }: LogOptions, nowMs: number): LogFilter {
  const sinceMs = since === undefined ? undefined : timeOf("--since", since, nowMs);
  const untilMs = until === undefined ? undefined : timeOf("--until", until, nowMs);
  if (sinceMs !== undefined && sinceMs > (untilMs ?? nowMs)) {
    const end = untilMs === undefined ? "now" : `--until, ${new Date(untilMs).toISOString()}`;
    throw bad(`--since means ${new Date(sinceMs).toISOString()}, which is later than ${end}`);
  }
  return { sinceMs, untilMs, level };
}

export async function searchSource(
  { file }: LogSource,
  filter: LogFilter,
  maxLines: number,
): Promise<FoundLines> {
  if (typeof file === "string") {
    return searchLog(file, { ...filter, maxLines });
  }
  const { address, of } = file;
  const timeoutMs = Object.values(filter).some(Boolean) ? searchTimeoutMs : askTimeoutMs;
  return manage(address, "searchLog", { of, ...filter, maxLines }, timeoutMs);
}

export function sourcesOf(cluster: Deployment, id: string | undefined, options: LogOptions): LogSource[] {
  const { file } = cluster;
  const sourceOf = (part: NodeLog | ProcessLog, name: string): LogSource[] => {
    const log = cluster.provider.logOf(cluster, part, name);
    if (log === undefined) {
      return [];
    }
    return [{ source: part === "postgres" ? `${name}/pg` : name, part, file: log }];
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
      ...file.gateways.flatMap((each) => sourceOf("gateway", each.id)),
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
  readonly #filter: LogFilter;
  readonly #maxLines: number;
  #offset: number | undefined;
  #last: LogLine | undefined;
  #answers = true;
  #isCut = false;

  constructor(source: LogSource, filter: LogFilter, maxLines: number) {
    this.source = source;
    this.#filter = filter;
    this.#maxLines = maxLines;
  }

  get answers(): boolean {
    return this.#answers;
  }

  /** The first call has left out older lines that match. */
  get isCut(): boolean {
    return this.#isCut;
  }

  async #read(): Promise<LogLine[]> {
    const { file } = this.source;
    if (this.#offset === undefined) {
      const { lines, offset, isCut } = await searchSource(this.source, this.#filter, this.#maxLines);
      [this.#offset, this.#isCut, this.#last] = [offset, isCut, lines.at(-1)];
      return lines;
    }
    const { lines, offset } = await (typeof file === "string"
      ? readLog(file, this.#offset)
      : manage(file.address, "log", { of: file.of, offset: this.#offset }, askTimeoutMs));
    const dated = dateLines(lines, this.#last);
    [this.#offset, this.#last] = [offset, dated.at(-1) ?? this.#last];
    return dated.filter((line) => matchesFilter(line, this.#filter));
  }

  /** Complete lines since the last call; the first call gets the newest lines that match. */
  async next(): Promise<StoryLine[]> {
    const { source, part } = this.source;
    const read = part === "postgres" ? readPostgresLine : readComponentLine;
    try {
      const lines = await this.#read();
      this.#answers = true;
      return lines.map(({ line, timeMs, level }) => ({ ...read(source, line, timeMs), level }));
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
  const filter = filterOf(options, Date.now());
  if (options.follow === true && options.until !== undefined) {
    throw bad("--follow shows new lines, so it can't be combined with --until");
  }
  const maxLines = options.lines ?? (options.since === undefined ? defaultLines : defaultLinesSince);
  const shards = options.shard === undefined ? await listedShards(cluster) : [cluster];
  const tails = shards
    .flatMap((each) => sourcesOf(each, id, options))
    .map((source) => new Tail(source, filter, maxLines));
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
  for (const line of story.slice(-maxLines)) {
    await reporter().event({ kind: "log", line });
  }
  const cut = tails
    .filter(({ isCut }) => isCut || story.length > maxLines)
    .map(({ source }) => source.source);
  if (options.since !== undefined && options.lines === undefined && cut.length > 0) {
    warn(`earlier lines of ${cut.join(", ")} are left out: narrow the search with --until or --level`);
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
