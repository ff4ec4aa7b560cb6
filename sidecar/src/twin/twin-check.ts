/** Whether this machine has room for a twin. It changes nothing. */
import { once } from "node:events";
import { existsSync, lstatSync, statSync } from "node:fs";
import { createServer } from "node:net";
import path from "node:path";
import { lackOfRoom } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { twinConfig } from "@quorate/config/twin.ts";
import type { RequestOf } from "@quorate/proto/management.ts";
import { checkSettings } from "../cluster/cluster-settings.ts";
import { refuse } from "../cluster/record-store.ts";
import { movingNames } from "./twin-files.ts";

export async function checkTwin(config: SidecarConfig, request: RequestOf<"beginTwin">): Promise<void> {
  const { dir, node } = config;
  const twin = twinConfig(config, request);
  const cannot = (why: string): Error => refuse(`${node.id} can't run a second node: ${why}`);
  if (process.env["QUORATE_SUPERVISED"] === undefined) {
    throw cannot('nothing would start its sidecar again. Run it with "quorate node run"');
  }
  if (existsSync(nodePaths(twin.dir).data)) {
    throw cannot(`${twin.dir} has data. Move it away`);
  }
  const mounted = movingNames(dir).find(
    (name) =>
      lstatSync(path.join(dir, name)).isSymbolicLink() ||
      statSync(path.join(dir, name)).dev !== statSync(dir).dev,
  );
  if (mounted !== undefined) {
    throw cannot(
      `${dir}/${mounted} is a link or a mount point, so it can't be exchanged. Mount the disk at ${dir}`,
    );
  }
  const lack = await lackOfRoom({ what: "the new cluster", directory: dir, bytes: request.bytes });
  if (lack !== null) {
    throw cannot(lack);
  }
  for (const port of [...Object.values(twin.ports), twin.backup?.tls?.port].filter(
    (each) => each !== undefined,
  )) {
    const server = createServer();
    try {
      await once(server.listen(port, config.listen ?? config.host), "listening");
    } catch {
      throw cannot(`it can't listen on port ${port}. Choose other ports with --port-offset`);
    }
    server.close();
  }
  await checkSettings(twin, { settings: request.plan.record.settings, without: [] });
}
