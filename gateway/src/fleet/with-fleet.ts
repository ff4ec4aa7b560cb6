/** A fleet's gateway: the gateway of the fleet's own cluster, and the tenants behind its ports. */
import type { Workers } from "../workers/workers.ts";
import type { Fleet } from "./fleet.ts";
import { fleetMetrics } from "./reports.ts";

export function withFleet(home: Workers, fleet: Fleet): Workers {
  return {
    ...home,
    serves: () => fleet.follower.map.position.fleet !== "",
    metrics: async (format) => (await home.metrics(format)) + fleetMetrics(fleet, format),
    reconfigure(config, files) {
      home.reconfigure(config, files);
      fleet.reconfigure(files);
    },
    adopt: (parcel) => fleet.adopt(parcel),
    async handOver(pass) {
      await home.handOver(pass); // it waits for those who are logging in
      await fleet.handOver(pass);
    },
    async relay() {
      await Promise.all([home.relay(), fleet.relay()]);
    },
    async drain() {
      await Promise.all([home.drain(), fleet.drain()]);
    },
    async close() {
      await Promise.all([home.close(), fleet.close()]);
    },
  };
}
