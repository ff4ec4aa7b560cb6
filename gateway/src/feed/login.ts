/** Which replication connections become sharded sessions, and with which settings. */

import { type Settings, settingsOf } from "../backend/settings.ts";
import type { SessionSpec } from "../cluster/clients.ts";
import type { Startup } from "../logins/startup.ts";

export const oneShardSetting = "quorate_sharding.one_shard";
/** The client says that its table synchronization belongs to a feed. No server hears of it. */
export const feedSetting = "quorate_sharding.feed";

export const isSet = ({ values }: Settings, name: string): boolean =>
  /^(on|t(rue)?|y(es)?|1)$/i.test(values.get(name) ?? "");

/** Undefined: it is physical, or wants only home. Feeds are read from leaders, whichever port the client has taken. */
export function feedSpecOf(request: Startup): SessionSpec | undefined {
  const { database, user, minorVersion, settings } = request;
  if (
    request.replication !== "database" ||
    isSet(settings, oneShardSetting) ||
    settings.values.has("quorate.shard")
  ) {
    return undefined;
  }
  const values = new Map(settings.values).set("quorate.read", "leader");
  values.delete(feedSetting);
  return {
    database,
    user,
    minorVersion,
    readOnly: false,
    own: false,
    settings: settingsOf(values),
    replicates: request,
  };
}
