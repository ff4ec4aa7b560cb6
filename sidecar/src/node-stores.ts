/** What a node remembers over a restart, read in the order in which one thing depends on another. */

import type { Stored } from "@quorate/consensus";
import { dataExists } from "./data-directory.ts";
import { LifeStore } from "./life-store.ts";
import { migrateNode } from "./migrate-node.ts";
import { MemoryStore } from "./node-memory.ts";
import type { SidecarNodeOptions } from "./node-options.ts";
import { PromiseStore } from "./promise-store.ts";

export type NodeStores = {
  readonly promises: PromiseStore;
  readonly lives: LifeStore;
  readonly memory: MemoryStore;
};

/** Throws ConfigError when what the node must remember is damaged. */
export async function loadStores({
  config,
  paths,
  owner,
  logger,
}: SidecarNodeOptions): Promise<{ readonly stores: NodeStores; readonly stored: Stored }> {
  await migrateNode({ config, paths, owner, logger });
  const hasData = dataExists(paths.data);
  const onError = (message: string): void => logger.warn(message);
  const promises = new PromiseStore(paths.promise);
  const promise = await promises.load(hasData);
  const lives = new LifeStore({
    node: config.node.id,
    data: paths.data,
    get promises() {
      return promises.name;
    },
    owner,
    onError,
  });
  const life = hasData ? await lives.load() : null;
  const memory = new MemoryStore(paths.memory, onError);
  await memory.load();
  return {
    stores: { promises, lives, memory },
    stored: { promise, following: memory.current.follow, ...life },
  };
}
