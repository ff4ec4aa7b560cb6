/** The gateways' settings in the cluster's record: how they get there from sidecar.json, and on to the other shards. */

import { isDeepStrictEqual } from "node:util";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { gatewayFileOf, superseding, takingFiles } from "@quorate/config/gateway-section.ts";
import { certificateWarning } from "@quorate/config/public-certificate.ts";
import { type ShardPlace, sidecarAddress } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { manage, type OperationHandlers } from "@quorate/proto/management.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { asOperator } from "../trust/certificate-manager.ts";
import { openCertificate, passwordOf, sealCertificate } from "./sealed.ts";

const askTimeoutMs = 3_000;

export const gatewayHandlers = (
  config: SidecarConfig,
  recordStore: RecordStore,
): Pick<OperationHandlers, "gatewayFile" | "takeGatewayFiles" | "putGateway"> => ({
  gatewayFile: async ({ version }) =>
    gatewayFileOf(
      config,
      recordStore.record.version < version ? await recordStore.refresh() : recordStore.record,
    ),

  async takeGatewayFiles() {
    const before = await recordStore.refresh();
    const ask = (address: string) =>
      manage(address, "gatewayFile", { version: before.version }, askTimeoutMs).catch(() => undefined);
    const files = [gatewayFileOf(config, before), ...(await Promise.all(recordStore.peers.map(ask)))];
    if (!isDeepStrictEqual(takingFiles(before, files), before)) {
      await recordStore.change(({ record, invitations }) => {
        // An operator's change may have replaced what the machines have reported.
        if (record.version !== before.version) {
          throw refuse("the record has changed meanwhile", "concurrent_change");
        }
        return { invitations, record: takingFiles(record, files) };
      });
    }
    return {};
  },

  async putGateway({ from, to, supersedes, certificate }) {
    const { version } = await recordStore.change(({ record, invitations }) => {
      const { gateway = {}, names = [] } = record;
      if (from !== undefined && !isDeepStrictEqual({ gateway, names }, from)) {
        throw refuse(
          "somebody else has changed the gateways' settings meanwhile: run the command again",
          "concurrent_change",
        );
      }
      const shown = certificate !== undefined && {
        certificate:
          certificate === null ? undefined : sealCertificate(certificate, passwordOf(config).value),
      };
      return { invitations, record: superseding({ ...record, ...to, ...shown }, supersedes) };
    });
    return { version };
  },
});

/** The leader speaks for all nodes about the certificate itself. */
export function certificateWarnings(config: SidecarConfig, record: ClusterRecord, leads: boolean): string[] {
  const { certificate, names = [] } = record;
  if (certificate !== undefined && openCertificate(config, certificate) === undefined) {
    return [
      `it can't open the key of the company's certificate, so clients see its own: run "quorate cluster set certificate=FILE" again`,
    ];
  }
  return [(leads && certificate && certificateWarning(certificate.cert, names, Date.now())) || []].flat();
}

/** A failure is no problem of its own: until the record has taken a value, `quorate status` warns of it. */
export async function offerGatewayFile(
  config: SidecarConfig,
  recordStore: RecordStore,
  leader: string | null,
) {
  const address = recordStore.addresses.find(({ id }) => id === leader)?.grpc;
  const { record } = recordStore;
  const hasValues =
    Object.keys({ ...gatewayFileOf(config, record).pending, ...record.onMachines }).length > 0;
  if (address !== undefined && config.ports.pooler !== undefined && hasValues) {
    await manage(address, "takeGatewayFiles", {}, 2 * askTimeoutMs).catch(() => undefined);
  }
}

const sectionOf = ({ gateway = {}, names = [], onMachines = {} }: ClusterRecord) => ({
  gateway,
  names,
  onMachines,
});

/** On the leader of the first shard. The others have no gateways, but the same rules guard their PostgreSQL. */
export async function tellShardsOfGateway(
  config: SidecarConfig,
  recordStore: RecordStore,
  others: readonly ShardPlace[],
): Promise<void> {
  const tell = async (address: string): Promise<void> => {
    const options = asOperator(config);
    const theirs = await manage(address, "record", {}, askTimeoutMs, options);
    const to = sectionOf(recordStore.record);
    if (!isDeepStrictEqual(sectionOf(theirs), to)) {
      await manage(address, "putGateway", { to, supersedes: [] }, askTimeoutMs, options);
    }
  };
  await Promise.all(
    others.map(({ name, sidecars }) =>
      Promise.any(sidecars.map(sidecarAddress).map(tell)).catch(() => {
        throw new Error(`no leader of ${name} takes them`);
      }),
    ),
  );
}
