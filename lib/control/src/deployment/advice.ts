/** Chooses the parts of messages that differ between a local cluster and nodes on their own machines. */
import { localAdvice } from "../providers/local/advice.ts";
import { machinesAdvice } from "../providers/machines/advice.ts";
import { isLocal, type Shard } from "./deployment.ts";
import type { Advice } from "./provider.ts";

export const adviceFor = (shard: Shard): Advice => (isLocal(shard) ? localAdvice : machinesAdvice);
