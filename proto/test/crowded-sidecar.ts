/** A sidecar's port in a process of its own, which may have few files: `crowded-sidecar.ts '{"unknownCallers":…}'`. */
import { pbkdf2 } from "node:crypto";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type SidecarHandlers, serverCredentials, startSidecarServer } from "../src/index.ts";

const status = statusOf("n1");
const handlers: Pick<SidecarHandlers, "getStatus" | "watch"> = {
  getStatus: async () => status,
  watch: (_request, { send }) => send(status),
};
const { tls, unknownCallers, busyThreads } = JSON.parse(process.argv[2] ?? "{}");
const poolSize = 4;
for (let thread = 0; busyThreads && thread < poolSize; thread++) {
  pbkdf2("", "", 1e8, 32, "sha256", () => undefined);
}
const server = await startSidecarServer(
  {
    host: "127.0.0.1",
    port: 0,
    token: tls === undefined ? () => "secret" : undefined,
    credentials: serverCredentials(tls),
    unknownCallers,
    onError: () => undefined,
  },
  handlers as SidecarHandlers,
);
process.send?.(server.port);
