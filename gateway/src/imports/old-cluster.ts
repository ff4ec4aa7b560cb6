/** In a major upgrade the old server of an import is a cluster. Its sidecars say who leads, and when that hands over. */

import type { Logger } from "@quorate/common";
import type { Config } from "../config/config.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { LeaderSource, View } from "../route/leader-source.ts";
import type { SidecarAddress } from "../route/sidecar-watch.ts";
import type { Transport } from "../transport/transport.ts";

type OldClusterHost = {
  readonly config: Config;
  readonly options: { readonly log: Logger; readonly transport: Transport };
};

export class OldCluster {
  readonly #source: Promise<LeaderSource | undefined>;
  #view: View = { leader: undefined, holding: false, followers: [] };

  constructor(shared: OldClusterHost, sidecars: SidecarAddress[], changed: () => void) {
    const seen = (view: View): void => {
      this.#view = view;
      shared.options.transport.turn(changed);
    };
    // A worker's thread needs gRPC for nothing else.
    this.#source = import("../route/clusters.ts")
      .then(({ leadersOf }) => {
        const source = leadersOf(shared.config, { sidecars });
        source.subscribe(seen);
        return source;
      })
      .catch(
        (error: unknown) =>
          void shared.options.log.warn({ error }, "can't watch the old cluster of an upgrade"),
      );
  }

  /** `old` with the present leader's address. Our own nodes have the same names, so it gets another one. */
  viewAs(old: Endpoint): View {
    const { leader, holding } = this.#view;
    return { leader: leader && { ...old, ...leader, node: `old ${leader.node}` }, holding, followers: [] };
  }

  close(): void {
    void this.#source.then((source) => source?.close());
  }
}
