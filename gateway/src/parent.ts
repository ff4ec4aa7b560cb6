/** A gateway that a sidecar has started: it says where it listens, shows its metrics, and ends with the sidecar. */
import { runningRelease } from "@quorate/common";
import { type FromGateway, toGatewaySchema } from "@quorate/proto/gateway-parent.ts";
import type { RunningGateway } from "./start.ts";

/** Without a channel there is no parent that would listen. */
export function answerParent(gateway: RunningGateway, canHandOver: boolean, ended: () => void): void {
  if (process.send === undefined) {
    return;
  }
  const say = (message: FromGateway): void => {
    if (process.connected) {
      process.send?.(message);
    }
  };
  process.on("disconnect", ended);
  process.on("message", (raw) => {
    const message = toGatewaySchema.safeParse(raw);
    if (!message.success) {
      return;
    }
    const { data } = message;
    if (data.kind === "metrics") {
      void gateway
        .metrics(data.accepted)
        .then((metrics) => say({ kind: "metrics", id: data.id, ...metrics }));
    } else if (canHandOver) {
      process.off("disconnect", ended);
    }
  });
  const { port, readPort } = gateway;
  say({ kind: "listening", release: runningRelease, port, ...(readPort === undefined ? {} : { readPort }) });
  void gateway.withShards.then(() => say({ kind: "servesShards" }));
}
