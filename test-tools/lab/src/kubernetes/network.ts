/** The laboratory's addresses. They exist only in its namespaces; `forward` leads there from outside. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

/** The hub connects the machines, and runs the control plane, DNS and buckets. */
export const addresses = {
  hub: "10.200.0.1",
  pods: "10.244.0.0/16",
  services: "10.96.0.0/16",
  apiService: "10.96.0.1",
} as const;

export const machines = ["a", "b", "c", "a"].map((zone, index) => ({
  name: `m${index + 1}`,
  zone,
  address: `10.200.0.${index + 11}`,
  pods: `10.244.${index + 1}.0/24`,
}));

export type MachinePlan = (typeof machines)[number];

/** Lines for the shell. */
export function routesToPods(except?: string): string {
  return machines
    .filter(({ name }) => name !== except)
    .map(({ pods, address }) => `ip route add ${pods} via ${address}`)
    .join("\n");
}

export function join(one: Socket, other: Socket): void {
  one.on("error", () => other.destroy()).pipe(other);
  other.on("error", () => one.destroy()).pipe(one);
}

/** Leads a loopback port to a socket file, as long as this process lives. Returns the port. */
export async function forward(file: string, port = 0): Promise<number> {
  const server = createServer({ noDelay: true }, (client) => join(client.unref(), connect(file).unref()));
  await once(server.listen(port, "127.0.0.1").unref(), "listening");
  return (server.address() as AddressInfo).port;
}
