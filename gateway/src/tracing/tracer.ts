/** A worker's spans on their way to the collector. Only this file imports OpenTelemetry. */
import { ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { ExportResultCode } from "@opentelemetry/core";
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-proto";
import { detectResources, envDetector, hostDetector, resourceFromAttributes } from "@opentelemetry/resources";
import {
  AlwaysOnSampler,
  BasicTracerProvider,
  BatchSpanProcessor,
  type SpanExporter,
} from "@opentelemetry/sdk-trace-base";
import type { Logger } from "@quorate/common";
import { shownBucketOf } from "../admin/histogram.ts";
import type { Account } from "../backend/account.ts";
import type { Config } from "../config.ts";
import type { Session } from "../session/session.ts";
import { Sampler } from "./sampler.ts";
import { type Notes, SessionTrace } from "./session-trace.ts";

const mostWaitingSpans = 4096;

export class Tracer {
  readonly spans = { sent: 0, failed: 0, dropped: 0, limited: 0 };
  /** By bucket of the latency histogram, in OpenMetrics' syntax. */
  readonly exemplars = new Map<number, string>();
  readonly #provider: BasicTracerProvider;
  readonly #sampler: Sampler;
  readonly #log: Logger;
  #waiting = 0;
  #losing = false;

  constructor({ endpoint, ratio, perSecond }: NonNullable<Config["tracing"]>, log: Logger) {
    this.#log = log;
    this.#sampler = new Sampler(ratio, perSecond);
    const url = endpoint?.replace(/(\/v1\/traces)?\/?$/, "/v1/traces");
    const exporter = this.#counted(new OTLPTraceExporter(url === undefined ? {} : { url }));
    const detected = detectResources({ detectors: [hostDetector, envDetector] });
    this.#provider = new BasicTracerProvider({
      resource: resourceFromAttributes({ "service.name": "quorate-gateway" }).merge(detected),
      sampler: new AlwaysOnSampler(),
      // Small batches: encoding one keeps the worker from its clients.
      spanProcessors: [
        new BatchSpanProcessor(exporter, { maxQueueSize: mostWaitingSpans, maxExportBatchSize: 64 }),
      ],
    });
    log.info({ ratio, perSecond }, "traces are on");
  }

  #counted(exporter: SpanExporter): SpanExporter {
    return {
      shutdown: () => exporter.shutdown(),
      export: (spans, done) =>
        exporter.export(spans, (result) => {
          this.#waiting -= spans.length;
          const sent = result.code === ExportResultCode.SUCCESS;
          this.spans[sent ? "sent" : "failed"] += spans.length;
          if (!sent) {
            this.#loses(String(result.error));
          } else if (this.#losing && this.#waiting < mostWaitingSpans / 2) {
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
    return new SessionTrace(session, this);
  }

  ended(notes: Notes, account: Account, nowMs: number, countedMs: number | undefined): void {
    const verdict = this.#sampler.decide(notes.parent, Math.random(), nowMs);
    const count = notes.steps.length + 1;
    if (verdict !== "yes") {
      this.spans.limited += verdict === "limited" ? count : 0;
      return;
    }
    if (this.#waiting + count > mostWaitingSpans) {
      this.spans.dropped += count;
      this.#loses("the queue is full");
      return;
    }
    this.#waiting += count;
    const traceId = this.#record(notes, account, nowMs);
    if (countedMs !== undefined) {
      this.exemplars.set(
        shownBucketOf(countedMs),
        ` # {trace_id="${traceId}"} ${countedMs / 1000} ${Date.now() / 1000}`,
      );
    }
  }

  #record({ parent, steps, startMs, error, omitted }: Notes, account: Account, endMs: number): string {
    const tracer = this.#provider.getTracer("quorate");
    const offsetMs = Date.now() - performance.now();
    const text = steps.find((step) => step.text)?.text;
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
          "quorate.node": server?.node,
          "quorate.term": server?.term,
        },
      };
      tracer.startSpan(step.name, options, inside).end(offsetMs + step.endMs);
    }
    if (error !== undefined) {
      request.setStatus({ code: SpanStatusCode.ERROR });
    }
    request.end(offsetMs + endMs);
    return request.spanContext().traceId;
  }

  /** Sends what waits. A failure has been counted and logged. */
  async flush(): Promise<void> {
    await this.#provider.forceFlush().catch(() => undefined);
  }
}
