/** What messages advise for nodes that run on their own machines or in pods. */
import type { Advice } from "../../deployment/provider.ts";

export const machinesAdvice: Advice = {
  addNode: '"quorate node add", and the command that it prints on an empty machine',
  replaceGateway: "start a gateway of this release with --take-over beside it, or stop it",
  afterLostNodes: [
    'Revocations and new machines that only the lost ones knew are forgotten. To shut all of those out, run "quorate certs rotate", then the same with --retire.',
  ],
  withoutGateways:
    'the nodes run no gateways. On Kubernetes, raise spec.shards. With a shardsFile, list the new shard there, and run "quorate shard join"',
  addShardVerb: ({ file }) => (file.nodes.some(({ ports }) => ports.pooler !== undefined) ? "add" : "join"),
};
