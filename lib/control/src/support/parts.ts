/** The files of a support bundle: where each comes from, and which rule of shareable.ts it passes through. */
import { guardedGet, runningRelease, SecretFile } from "@quorate/common";
import type { LogFilter, LogLine } from "@quorate/common/log-search.ts";
import { manage } from "@quorate/proto/management.ts";
import { accessOf, type ClusterNode, type Deployment } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { doctor } from "../insight/doctor.ts";
import { history } from "../insight/history.ts";
import type { Coverage } from "../insight/live-types.ts";
import { locks } from "../insight/locks.ts";
import { queries, tenants } from "../insight/queries.ts";
import { indexes, tables } from "../insight/relations.ts";
import { sessions } from "../insight/sessions.ts";
import { vacuum } from "../insight/vacuum.ts";
import { collectEvents } from "../status/events.ts";
import { explain } from "../status/explain.ts";
import { type LogSource, searchSource, sourcesOf } from "../status/logs.ts";
import { status } from "../status/status.ts";
import { shareablePostgresLog } from "./postgres-messages.ts";
import { shareable, shareableMetrics, shareableRecord, shareableSetting, withheld } from "./shareable.ts";

/** `gaps` says what the text lacks. */
export type Content = { readonly text: string; readonly gaps?: readonly string[] };
export type Part = {
  readonly name: string;
  readonly description: string;
  readonly collect: () => Promise<Content>;
};

const askTimeoutMs = 10_000;
const maxLogLines = 20_000;
const maxEvents = 5_000;

export const asJson = (value: unknown): string => `${JSON.stringify(value, undefined, 1)}\n`;

function shareableLines({ part }: LogSource, lines: readonly LogLine[]): string[] {
  if (part !== "postgres") {
    return lines.flatMap(({ line }) => JSON.stringify(shareableRecord(line)) ?? []);
  }
  const texts = shareablePostgresLog(lines.map(({ line }) => line));
  return lines.flatMap(({ timeMs }, at) =>
    texts[at] === undefined ? [] : `${new Date(timeMs).toISOString()} ${texts[at]}`,
  );
}

function logPart(dir: string, source: LogSource, filter: LogFilter): Part {
  const [id = ""] = source.part === "supervisor" ? ["supervisor"] : source.source.split("/");
  return {
    name: `${dir}/${id}/${source.part}.log`,
    description: `the log of ${source.part === "postgres" ? "PostgreSQL" : `the ${source.part}`}`,
    async collect() {
      const { lines, isCut } = await searchSource(source, filter, maxLogLines);
      const kept = shareableLines(source, lines);
      const begin = new Date(lines.find(({ timeMs }) => timeMs > 0)?.timeMs ?? 0).toISOString();
      return {
        text: kept.map((line) => `${line}\n`).join(""),
        gaps: isCut ? [`the log is too long, so it begins at ${begin}; use --until for earlier lines`] : [],
      };
    },
  };
}

/** A node's certificate names its address, and that of a separate orchestrator or gateway names its id. */
function metricsPart(
  shard: Deployment,
  id: string,
  at: { host: string; port: number; serverName?: string },
): Part {
  return {
    name: `${shard.file.cluster}/${id}/metrics.txt`,
    description: "the metrics, as Prometheus gets them",
    async collect() {
      const { tls, tokenFile } = accessOf(shard);
      const token = tokenFile === undefined ? undefined : new SecretFile(tokenFile).value;
      const asked = { ...at, path: "/metrics", tls, token, timeoutMs: askTimeoutMs };
      const { code, body } = await guardedGet(asked);
      if (code !== 200) {
        throw new Error(`the request was answered with HTTP status ${code}`);
      }
      return { text: shareableMetrics(body) };
    },
  };
}

function nodeParts(shard: Deployment, node: ClusterNode): Part[] {
  const dir = `${shard.file.cluster}/${node.id}`;
  return [
    {
      name: `${dir}/node.json`,
      description: "the node's versions, clock and disk",
      async collect() {
        const { versions, updates, clockMs, disk } = await manage(
          grpcAddress(node),
          "describe",
          {},
          askTimeoutMs,
        );
        return { text: asJson({ versions, updates, clockMs, askedAtMs: Date.now(), disk }) };
      },
    },
    {
      name: `${dir}/settings.txt`,
      description: "PostgreSQL's settings, and where each value comes from",
      async collect() {
        const all = await manage(grpcAddress(node), "settingSources", {}, askTimeoutMs);
        const lines = all.map(({ name, value, source, running }) => {
          const pending = running === undefined ? "" : `; ${shareableSetting(name, running)} until a restart`;
          return `${name} = ${shareableSetting(name, value)}  # ${source}${pending}\n`;
        });
        return { text: lines.join("") };
      },
    },
    metricsPart(shard, node.id, { host: node.host, port: node.ports.http }),
  ];
}

export function shardParts(shard: Deployment, filter: LogFilter): Part[] {
  const { cluster: dir, nodes, orchestrators, gateways } = shard.file;
  const logs = sourcesOf(shard, undefined, { postgres: true });
  return [
    {
      name: `${dir}/status.json`,
      description: 'the result of "quorate status"',
      async collect() {
        const { jobs, ...rest } = await status(shard);
        // A job's error may quote a row without any words of ours before it.
        const withoutErrors = jobs.map((job) => ({ ...job, error: job.error && withheld }));
        return {
          text: asJson({
            ...(shareable(rest) as object),
            jobs: shareable(withoutErrors),
            commandLine: runningRelease,
          }),
          gaps: rest.nodes.filter(({ problem }) => problem !== null).map(({ id }) => `${id} didn't answer`),
        };
      },
    },
    {
      name: `${dir}/explain.json`,
      description: "what each orchestrator has decided to do, and why",
      collect: async () => ({ text: asJson(shareable(await explain(shard), { keepsReasons: true })) }),
    },
    {
      name: `${dir}/events.json`,
      description: "the audit trail",
      async collect() {
        const { all, silent } = await collectEvents(shard, maxEvents);
        const events = all.map((event) =>
          shareable(event, { keepsReasons: event.kind === "leader_change" || event.kind === "repair" }),
        );
        return { text: asJson(events), gaps: silent.map((id) => `${id} didn't answer`) };
      },
    },
    ...nodes.flatMap((node) => nodeParts(shard, node)),
    ...orchestrators.map(({ id, host, httpPort }) =>
      metricsPart(shard, id, { host, port: httpPort, serverName: id }),
    ),
    ...gateways.map(({ id, host, ports }) =>
      metricsPart(shard, id, { host, port: ports.http, serverName: id }),
    ),
    ...logs.map((source) => logPart(dir, source, filter)),
  ];
}

/** These cover all shards. They are asked as for a viewer's login, who sees no literal values. */
export function insightParts(home: Deployment, { sinceMs = 0, untilMs }: LogFilter): Part[] {
  const hidden = { hideLiterals: true };
  const limit = 200;
  const questions: Readonly<Record<string, () => Promise<Coverage>>> = {
    doctor: () => doctor(home, hidden),
    sessions: () => sessions(home, { ...hidden, limit }),
    locks: () => locks(home, hidden),
    vacuum: () => vacuum(home, hidden),
    tables: () => tables(home, { limit }),
    indexes: () => indexes(home, { limit }),
    queries: () => queries(home, { limit }),
    tenants: () => tenants(home, { limit, hideKeys: true }),
  };
  const describe = (name: string) => ({
    name: `${name}.json`,
    description: `the result of "quorate ${name}"`,
  });
  const past = async (): Promise<Content> => {
    const until = untilMs === undefined ? {} : { until: new Date(untilMs).toISOString() };
    const result = await history(home, {
      since: new Date(sinceMs).toISOString(),
      ...until,
      hideValues: true,
    });
    // Under that name, the text of a query is kept whole.
    const queries = result.queries.map(({ text, ...rest }) => ({ query: text, ...rest }));
    return {
      text: asJson(shareable({ ...result, queries })),
      gaps: result.missing.map(({ node }) => `${node} didn't answer`),
    };
  };
  return [
    { ...describe("history"), collect: past },
    ...Object.entries(questions).map(([name, ask]) => ({
      ...describe(name),
      async collect() {
        const result = await ask();
        const gaps = result.gaps.map((gap) => `the ${gap.kind} ${gap.name} couldn't be asked`);
        return {
          text: asJson(shareable(result)),
          gaps: result.suspended ? ["the cluster is suspended"] : gaps,
        };
      },
    })),
  ];
}
