/** Company logins in the cluster's record. Their secrets are sealed with the gateways' password. */
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { type AccessLines, accessLinesSchema, type LoginsChange } from "@quorate/config/logins-config.ts";
import { openWith, sealWith } from "@quorate/config/sealing.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { z } from "zod";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { passwordOf } from "../pooler/sealed.ts";

type Recorded = NonNullable<ClusterRecord["logins"]>;

const purpose = "logins";
const noLines: AccessLines = { hba: [], ident: [] };
const passwordSchema = z.object({ password: z.string() });

/** Returns undefined if there is no secret, or if it was sealed with another password of the gateways. */
function open(config: SidecarConfig, sealed: string | undefined): object | undefined {
  try {
    return sealed === undefined
      ? undefined
      : (openWith(passwordOf(config).accepted, purpose, sealed) as object);
  } catch {
    return undefined; // the password's file can't be read
  }
}

export const bindPasswordOf = (config: SidecarConfig, recorded: Recorded | undefined): string | undefined =>
  passwordSchema.safeParse(open(config, recorded?.bindPassword)).data?.password;

/** Returns undefined if this node can't decrypt the lines. */
export const linesOf = (config: SidecarConfig, recorded: Recorded | undefined): AccessLines | undefined =>
  recorded?.lines === undefined ? noLines : accessLinesSchema.safeParse(open(config, recorded.lines)).data;

/** Seals the secrets again with the gateways' next password. */
export function resealedLogins(config: SidecarConfig, recorded: Recorded, password: string): Recorded {
  const again = (sealed: string | undefined): string | undefined => {
    const secrets = open(config, sealed);
    return secrets === undefined ? sealed : sealWith(password, purpose, secrets);
  };
  return { ...recorded, bindPassword: again(recorded.bindPassword), lines: again(recorded.lines) };
}

export function changedLogins(
  config: SidecarConfig,
  before: Recorded | undefined,
  { settings = {}, bindPassword: password, lines }: LoginsChange,
): Recorded {
  const seal = (secrets: object): string => sealWith(passwordOf(config).value, purpose, secrets);
  const sections = Object.entries({ ...before?.settings, ...settings });
  return {
    ...before,
    settings: Object.fromEntries(sections.flatMap(([name, section]) => (section ? [[name, section]] : []))),
    ...("ldap" in settings && { bindPassword: password === undefined ? undefined : seal({ password }) }),
    ...(lines && { lines: lines.hba.length + lines.ident.length === 0 ? undefined : seal(lines) }),
  };
}

export const loginHandlers = (
  config: SidecarConfig,
  recordStore: RecordStore,
): Pick<OperationHandlers, "logins" | "putLogins"> => ({
  async logins() {
    const { logins } = await recordStore.refresh();
    const lines = linesOf(config, logins);
    if (lines === undefined) {
      throw refuse(`${config.node.id} can't open the lines for pg_hba.conf: run "quorate login rules" again`);
    }
    return { settings: logins?.settings ?? {}, bindPassword: bindPasswordOf(config, logins), lines };
  },
  async putLogins(change) {
    const { version } = await recordStore.change(({ record, invitations }) => ({
      invitations,
      record: { ...record, logins: changedLogins(config, record.logins, change) },
    }));
    return { version };
  },
});
