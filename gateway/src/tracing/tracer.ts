/** A worker's spans on their way to the collector. Only this file imports OpenTelemetry. */

import { ROOT_CONTEXT, type Span, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { ExportResultCode } from "@opentelemetry/core";
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-proto";
import { detectResources, envDetector, hostDetector, resourceFromAttributes } from "@opentelemetry/resources";
import {
  AlwaysOnSampler,
  BatchSpanProcessor,
  type SpanExporter,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import type { Logger } from "@quorate/common";
import type { Account } from "../backend/account.ts";
import type { Config } from "../config/config.ts";
import type { Commit, TraceSink } from "../session/request-trace.ts";
import { type Notes, RequestTrace, withPipelinesJoined } from "../session/request-trace.ts";
import type { Session } from "../session/session.ts";
import { SessionTrace } from "../session/session-trace.ts";
import { shownBucketOf } from "../stats/histogram.ts";
import type { Transport } from "../transport/transport.ts";
import { Flushes } from "./flushes.ts";
import { Sampler } from "./sampler.ts";

/** What a tracer needs of its worker. */
export type TracerHost = {
  readonly options: { readonly log: Logger; readonly transport: Transport };
  nowMs(): number;
};

const maxWaitingSpans = 4096;

function kept<Value>(map: WeakMap<object, Value>, key: object, value: Value): Value {
  map.set(key, value);
  return value;
}

export class Tracer implements TraceSink {
  readonly spans = { sent: 0, failed: 0, dropped: 0, limited: 0 };
  /** By bucket of the latency histogram, in OpenMetrics' syntax. */
  readonly exemplars = new Map<number, string>();
  readonly #provider: TracerProvider;
  readonly #sampler: Sampler;
  readonly #log: Logger;
  readonly #shared: TracerHost;
  readonly #sessions = new WeakMap<object, SessionTrace>();
  readonly #requests = new WeakMap<object, RequestTrace>();
  readonly #flushes = new WeakMap<object, Flushes>();
  #waiting = 0;
  #losing = false;
  #closed = false;

  constructor({ endpoint, ratio, perSecond }: NonNullable<Config["tracing"]>, shared: TracerHost) {
    const { log } = shared.options;
    this.#shared = shared;
    this.#log = log;
    this.#sampler = new Sampler(ratio, perSecond);
    const url = endpoint?.replace(/(\/v1\/traces)?\/?$/, "/v1/traces");
    const exporter = this.#counted(new OTLPTraceExporter(url === undefined ? {} : { url }));
    const detected = detectResources({ detectors: [hostDetector, envDetector] });
    this.#provider = new TracerProvider({
      resource: resourceFromAttributes({ "service.name": "quorate-gateway" }).merge(detected),
      sampler: new AlwaysOnSampler(),
      // Small batches: encoding one keeps the worker from its clients.
      spanProcessors: [
        new BatchSpanProcessor({
          exporter,
          scheduledDelayMillis: 500,
          maxQueueSize: maxWaitingSpans,
          maxExportBatchSize: 64,
        }),
      ],
    });
    log.info({ ratio, perSecond }, "traces are on");
  }

  #counted(exporter: SpanExporter): SpanExporter {
    return {
      shutdown: () => exporter.shutdown(),
      export: (spans, done) =>
        this.#closed
          ? done({ code: ExportResultCode.FAILED })
          : exporter.export(spans, (result) => {
              this.#waiting -= spans.length;
              const sent = result.code === ExportResultCode.SUCCESS;
              this.spans[sent ? "sent" : "failed"] += spans.length;
              if (!sent) {
                this.#loses(String(result.error));
              } else if (this.#losing && this.#waiting < maxWaitingSpans / 2) {
                this.#losing = false;
                this.#log.info("the collector takes spans again");
              }
              done(result);
            }),
    };
  }

  #loses(reason: string): void {
    if (!this.#losing) {
      this.#losing = true;
      this.#log.warn({ reason }, "spans are lost: check the collector and its address (OTLP over HTTP)");
    }
  }

  follow(session: Session): SessionTrace {
    return (
      this.#sessions.get(session) ??
      kept(
        this.#sessions,
        session,
        new SessionTrace(session, this.requestOf(session.link.whole ?? session, session.branch.pool.account)),
      )
    );
  }

  requestOf(client: object, account: Account): RequestTrace {
    return this.#requests.get(client) ?? kept(this.#requests, client, new RequestTrace(this, account));
  }

  nowMs(): number {
    return this.#shared.nowMs();
  }

  #takesRoom(count: number): boolean {
    if (this.#waiting + count > maxWaitingSpans) {
      this.spans.dropped += count;
      this.#loses("the queue is full");
      return false;
    }
    this.#waiting += count;
    this.#shared.options.transport.began();
    return true;
  }

  ended(notes: Notes, account: Account): void {
    const nowMs = this.nowMs();
    const { countedMs } = notes;
    const verdict = this.#sampler.decide(notes.parent, Math.random(), nowMs);
    const count = notes.steps.length + 1;
    if (verdict !== "yes") {
      this.spans.limited += verdict === "limited" ? count : 0;
      return;
    }
    if (!this.#takesRoom(count)) {
      return;
    }
    const traceId = this.#record(notes, account, nowMs);
    if (countedMs !== undefined) {
      this.exemplars.set(
        shownBucketOf(countedMs),
        ` # {trace_id="${traceId}"} ${countedMs / 1000} ${Date.now() / 1000}`,
      );
    }
  }

  #record(notes: Notes, account: Account, endMs: number): string {
    const { parent, startMs, error, omitted, hadSyntaxError } = notes;
    const joined = withPipelinesJoined(notes.steps);
    const steps = hadSyntaxError ? joined.map((step) => ({ ...step, text: undefined })) : joined;
    const tracer = this.#provider.getTracer("quorate");
    const offsetMs = Date.now() - performance.now();
    const text = steps.find((step) => step.text && step.shard === undefined)?.text;
    const attributes = {
      "db.system.name": "postgresql",
      "db.namespace": account.database,
      "db.query.text": text,
      "user.name": account.user,
      "error.type": error,
      "quorate.spans_omitted": omitted || undefined,
    };
    const request = tracer.startSpan(
      account.database,
      { kind: SpanKind.SERVER, startTime: offsetMs + startMs, attributes },
      parent === undefined ? ROOT_CONTEXT : trace.setSpanContext(ROOT_CONTEXT, { ...parent, isRemote: true }),
    );
    const inside = trace.setSpan(ROOT_CONTEXT, request);
    for (const { server, ...step } of steps) {
      const options = {
        kind: server === undefined ? SpanKind.INTERNAL : SpanKind.CLIENT,
        startTime: offsetMs + step.startMs,
        attributes: {
          "db.system.name": server && "postgresql",
          "db.query.text": step.text,
          "server.address": server?.host,
          "server.port": server?.port,
          "quorate.shard": step.shard,
          "quorate.node": server?.node,
          "quorate.term": server?.term,
        },
      };
      const span = tracer.startSpan(step.name, options, inside);
      span.end(offsetMs + step.endMs);
      if (step.commit !== undefined) {
        this.#addFlushes(step.commit, span, options.startTime);
      }
    }
    if (error !== undefined) {
      request.setStatus({ code: SpanStatusCode.ERROR });
    }
    request.end(offsetMs + endMs);
    return request.spanContext().traceId;
  }

  #addFlushes(commit: Commit, parent: Span, startTime: number): void {
    const inside = trace.setSpanContext(ROOT_CONTEXT, parent.spanContext());
    const flushes =
      this.#flushes.get(commit.host) ??
      kept(this.#flushes, commit.host, new Flushes(commit.host, () => this.#closed));
    const asks = flushes.find(commit, (node, ms) => {
      if (!this.#takesRoom(1)) {
        return;
      }
      const name = `${node === commit.server.node ? "leader" : "follower"} flush ${node}`;
      const attributes = { "quorate.node": node };
      const span = this.#provider.getTracer("quorate").startSpan(name, { startTime, attributes }, inside);
      if (ms === undefined) {
        span.setAttribute("error.type", "not_acknowledged").setStatus({ code: SpanStatusCode.ERROR });
      }
      span.end(ms === undefined ? Date.now() : startTime + ms);
    });
    this.spans.dropped += asks ? 0 : 1;
  }

  /** Gives up what waits. Attempts at a dead collector would keep the process alive for minutes. */
  close(): void {
    this.#closed = true;
  }

  /** Sends what waits. A failure has been counted and logged. */
  async flush(): Promise<void> {
    await this.#provider.forceFlush({ timeoutMillis: 1000 }).catch(() => undefined);
  }
}
