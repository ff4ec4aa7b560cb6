/** What monitoring asks over HTTP: /metrics, authenticated as for sidecars, and /health, which is open to everybody. */

import {
  acceptedMetricsFormat,
  type GuardedHttp,
  type GuardedHttpOptions,
  type Logger,
  type MetricsFormat,
  metricsContentTypes,
  SecretFile,
  startGuardedHttp,
} from "@quorate/common";
import type { GatewayMetrics } from "@quorate/proto/gateway-parent.ts";
import type { Config } from "./config/config.ts";

export type Monitored = {
  readonly metrics: (accepted: MetricsFormat) => Promise<GatewayMetrics>;
  readonly healthy: () => boolean;
  /** Also true while home has no leader, if another shard has one. */
  readonly servesAnyShard: () => boolean;
  readonly log: Logger;
};

const tryAgainMs = 1_000;

export class Monitoring {
  readonly #options: GuardedHttpOptions | undefined;
  readonly #log: Logger;
  #http: GuardedHttp | undefined;
  #timer: NodeJS.Timeout | undefined;
  #closed = false;

  constructor(config: Config, monitored: Monitored) {
    this.#options = optionsOf(config, monitored);
    this.#log = monitored.log;
  }

  get port(): number | undefined {
    return this.#http?.port;
  }

  /** Throws if the port is taken, unless the process before this one may have it: then `openLate` opens it. */
  async open(mayBeOfBefore: (port: number) => boolean): Promise<void> {
    const options = this.#options;
    if (options === undefined) {
      return;
    }
    try {
      this.#http = await startGuardedHttp(options);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE" || !mayBeOfBefore(options.port)) {
        throw error;
      }
    }
  }

  /** The process before has closed its port. If somebody else has it now, clients are served nevertheless. */
  async openLate(): Promise<void> {
    if (this.#options === undefined || this.#http !== undefined || this.#closed) {
      return;
    }
    try {
      this.#http = await startGuardedHttp(this.#options);
      if (this.#closed) {
        this.#http.close();
      }
    } catch (error) {
      if (this.#timer === undefined) {
        this.#log.error({ error }, "the port of /metrics is taken; trying again until it is free");
      }
      this.#timer = setTimeout(() => void this.openLate(), tryAgainMs).unref();
    }
  }

  close(): void {
    this.#closed = true;
    clearTimeout(this.#timer);
    this.#http?.close();
  }
}

const healthAnswer = (isHealthy: boolean) =>
  isHealthy ? { type: "text/plain", body: "ok\n" } : { code: 503, type: "text/plain", body: "no leader\n" };

function optionsOf(
  config: Config,
  { metrics, healthy, servesAnyShard, log }: Monitored,
): GuardedHttpOptions | undefined {
  if (config.metrics === undefined) {
    return undefined;
  }
  const { sidecarTls: tls, sidecarTokenFile } = config;
  const secret = sidecarTokenFile === undefined ? undefined : new SecretFile(sidecarTokenFile);
  return {
    ...config.metrics,
    tls,
    token: secret && (() => secret.accepted),
    onError: (error) => log.warn({ error }, "a request over HTTP failed"),
    routes: {
      "/metrics": {
        answer: async (_known, _body, accept) => {
          const { format, text } = await metrics(acceptedMetricsFormat(accept));
          return {
            type: metricsContentTypes[format],
            body: format === "openmetrics" ? `${text}# EOF\n` : text,
          };
        },
      },
      "/health": { open: true, answer: () => healthAnswer(healthy()) },
      "/health/any-shard": { open: true, answer: () => healthAnswer(servesAnyShard()) },
    },
  };
}
