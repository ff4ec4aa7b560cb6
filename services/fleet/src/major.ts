/** quorate fleet upgrade --major: the databases that are named get another major version of PostgreSQL, in place. */
import { registerClusterName } from "@quorate/config/host-config.ts";
import { type Consent, confirmOnShards } from "@quorate/control/leader/consent.ts";
import { done, say } from "@quorate/control/report.ts";
import { upgradeInPlace } from "@quorate/control/upgrades/major/in-place.ts";
import { Batch } from "./batch.ts";
import { wake, whileAwake } from "./clusters.ts";
import {
  alone,
  clusterIn,
  type Fleet,
  type FleetOption,
  registerClusterOf,
  type Seated,
} from "./fleet-file.ts";
import { fleetProvider } from "./provider.ts";
import { withRegister } from "./register.ts";

type MajorOptions = Consent & {
  readonly major: number;
  readonly dryRun?: boolean;
  readonly withoutBackup?: boolean;
};

async function upgradeOne(fleet: Fleet, seated: Seated, options: MajorOptions): Promise<void> {
  const cluster = { ...clusterIn(fleet, seated), provider: fleetProvider(fleet) };
  // One that is in the middle of an upgrade has no leader. The upgrade says what is wrong.
  await wake(cluster).catch(() => undefined);
  await confirmOnShards([cluster], options);
  await whileAwake(cluster, () => upgradeInPlace(cluster, options));
}

/** Each is held in the register meanwhile, so it gets no other nodes, and isn't dropped. */
export function upgradeMajor(names: readonly string[], options: FleetOption & MajorOptions) {
  return alone(options, async (fleet) => {
    const tenants = names.filter((name) => name !== registerClusterName);
    // A wrong name stops no database.
    for (const name of tenants) {
      await withRegister(fleet, (register) => register.ready(name));
    }
    const batch = new Batch();
    for (const name of names) {
      say(`upgrading ${name}`);
      await batch.attempt(name, () =>
        name === registerClusterName
          ? upgradeOne(fleet, registerClusterOf(fleet), options)
          : withRegister(fleet, async (register) => {
              await register.hold((await register.ready(name)).cluster);
              return upgradeOne(fleet, await register.ready(name), options);
            }),
      );
    }
    batch.finish();
    return done();
  });
}
