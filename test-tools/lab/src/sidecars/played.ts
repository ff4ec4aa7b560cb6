/** A sidecar as a gateway sees it: the real gRPC server with its checks, a status that is given, and generous leases. */
import {
  type NodeStatus,
  type SidecarServerOptions,
  type Subscription,
  startSidecarServer,
  suspendedRestMs,
} from "@quorate/proto";

export type PlayedSidecar = {
  readonly port: number;
  readonly watchers: ReadonlySet<Subscription>;
  readonly holders: ReadonlySet<string>;
  /** The actions of Control that it was asked for. */
  readonly orders: readonly string[];
  report(status: NodeStatus): void;
  stop(): Promise<void>;
};

export async function playSidecar(
  first: NodeStatus,
  options: Partial<SidecarServerOptions> = {},
): Promise<PlayedSidecar> {
  let status = first;
  const watchers = new Set<Subscription>();
  const holders = new Set<string>();
  const orders: string[] = [];
  const no = () => Promise.reject(new Error("not played"));
  const server = await startSidecarServer(
    { host: "127.0.0.1", port: 0, onError() {}, ...options },
    {
      ...{ recruit: no, fetch: no, elect: no, follow: no, changeRuleset: no },
      ...{ quiesce: no, bootstrap: no, record: no, events: no },
      control({ action }) {
        orders.push(action);
        return no();
      },
      getStatus: async () => status,
      async leaseConnections({ holder, wants, ends, seldom }) {
        holders[ends ? "delete" : "add"](holder);
        return { ok: true, share: wants, expiresMs: seldom ? 60_000 : 10_000, budget: 100 };
      },
      watch({ intervalMs, idleMs = 0 }, watcher) {
        watchers.add(watcher);
        watcher.send(status);
        const rest = (): void => {
          watcher.send({ ...status, restsMs: idleMs });
          timer = setTimeout(rest, Math.max(intervalMs, idleMs)).unref();
        };
        let timer = setTimeout(rest, intervalMs).unref();
        watcher.signal.addEventListener("abort", () => {
          clearTimeout(timer);
          watchers.delete(watcher);
        });
      },
    },
  );
  const report = (next: NodeStatus): void => {
    status = next;
    for (const watcher of watchers) {
      watcher.send({ ...next, restsMs: suspendedRestMs });
    }
  };
  return { ...server, watchers, holders, orders, report };
}
