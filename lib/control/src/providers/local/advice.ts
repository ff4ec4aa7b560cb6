/** What messages advise for a cluster in a directory of this machine. */
import type { Advice } from "../../deployment/provider.ts";

export const localAdvice: Advice = {
  addNode: '"quorate node add"',
  replaceGateway: 'run "quorate down" and then "quorate up"',
  afterLostNodes: [],
  withoutGateways: "shards need a gateway, but this cluster was made without one",
  addShardVerb: () => "add",
  restoreAllShards: (point) =>
    `All shards can be restored to one moment with: quorate restore --to-name ${point} --into DIR`,
};
