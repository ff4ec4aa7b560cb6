/** A sidecar's port in a process of its own, which may have few files: `crowded-sidecar.ts '{"unknownCallers":…}'`. */
import { open } from "node:fs/promises";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type SidecarHandlers, serverCredentials, startSidecarServer } from "../src/index.ts";

const status = statusOf("n1");
const handlers: Pick<SidecarHandlers, "getStatus" | "watch"> = {
  getStatus: async () => status,
  watch: (_request, { send }) => send(status),
};
const { tls, unknownCallers, silentPipe } = JSON.parse(process.argv[2] ?? "{}");
const poolSize = 4;
for (let thread = 0; silentPipe !== undefined && thread < poolSize; thread++) {
  void open(silentPipe); // waits for a writer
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
