/** A gateway in this process, in front of raw shards. */
import { type RawShards, type RawShardsOptions, startRawShards } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import type { Test } from "tap";
import { startTestGateway, type TestGateway } from "./gateway.ts";
import { RawClient } from "./raw-client.ts";

export type ShardsOptions = RawShardsOptions & {
  readonly shards?: number;
  /** Of the gateway's configuration. */
  readonly config?: Record<string, unknown>;
  /** Of the servers. */
  readonly settings?: readonly string[];
};

/** For tests of the guard that stops the functions which can't ask other shards. */
export const withoutGathering = { settings: ["quorate.gather_in_functions = off", "quorate.calls = off"] };

/** For tests of the rules that hold while calls are switched off. */
export const withoutCalls = { settings: ["quorate.calls = off"] };

export type TestShards = RawShards & {
  readonly gateway: TestGateway;
  client(options?: pg.ClientConfig): Promise<pg.Client>;
  raw(parameters?: Record<string, string>): Promise<RawClient>;
};

export async function startShards(
  t: Test,
  { shards = 2, config = {}, settings = [], ...options }: ShardsOptions = {},
): Promise<TestShards> {
  const raw = await startRawShards(t, shards, settings, options);
  const { addresses } = raw;
  const gateway = await startTestGateway(addresses.server, { ...addresses, ...config });
  t.teardown(() => gateway.close());
  return {
    gateway,
    ...raw,
    client: (options) => gateway.client({ user: "app", database: "app", ...options }),
    raw: (parameters) => RawClient.login(gateway.port, { user: "app", database: "app", ...parameters }),
  };
}
