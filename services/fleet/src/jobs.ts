/** Part of quorate fleet tend: continues the jobs of tenants whose commands are gone. A sleeper's job waits. */

import { registerClusterName } from "@quorate/config/host-config.ts";
import { orphanOf, readRequests, removeRequest } from "@quorate/control/jobs/requests.ts";
import { continueJob } from "@quorate/control/operations/index.ts";
import { reporter } from "@quorate/control/report.ts";
import type { Batch } from "./batch.ts";
import type { Fleet } from "./fleet-file.ts";
import { withRegister } from "./register.ts";
import { findTenant } from "./tenant.ts";

export async function continueJobs(fleet: Fleet, batch: Batch): Promise<void> {
  const { dir } = fleet;
  for (const request of readRequests(dir)) {
    const { id, name, tenant = registerClusterName } = request;
    await batch.attempt(`"${name}" of ${tenant}`, async () => {
      const entries = await withRegister(fleet, (register) => register.all());
      if (
        tenant !== registerClusterName &&
        !entries.some((entry) => [entry.name, entry.cluster].includes(tenant))
      ) {
        return removeRequest(dir, id);
      }
      const open = () => findTenant(tenant, { dir });
      if ((await orphanOf(dir, await open(), request)) !== undefined) {
        await continueJob(request, { tenant, open }, reporter());
      }
    });
  }
}
