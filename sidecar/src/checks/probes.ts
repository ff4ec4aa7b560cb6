/**
 * The checks of a node (docs/diagnose.md), in the order in which they are made. One more entry here is all
 * that a new check needs: status, explain, health routes, the web page, metrics and leader changes read the list.
 */
import { sessionsCheck } from "@quorate/consensus";
import { appDatabase } from "./app-probe.ts";
import { clientLogins } from "./client-logins.ts";
import { connections } from "./connection-probe.ts";
import { collations, extensions, locales } from "./database-probes.ts";
import { accessRules, privateFiles } from "./file-probes.ts";
import { gatewayLogin, replicationLogin, sidecarLogin } from "./login-probes.ts";
import { preloadLibraries, tablespaces } from "./machine-probes.ts";
import { hostNames } from "./name-probe.ts";
import { nextStart } from "./next-start.ts";
import { preparedTransactions } from "./prepared-probe.ts";
import type { Probe } from "./probe.ts";
import { limits, replay, replayDelay } from "./replay-probes.ts";
import { newSessions } from "./session-probe.ts";
import { settings } from "./setting-probes.ts";
import { wraparound } from "./wraparound-probe.ts";

export const probes: readonly Probe[] = [
  { name: sessionsCheck, stops: ["serve", "lead", "read"], isPrerequisite: true, look: newSessions },
  { name: "app_database", stops: ["serve", "lead", "read"], look: appDatabase },
  { name: "replay", stops: ["lead", "read"], needsNoSession: true, look: replay },
  { name: "replay_delay", stops: ["read"], look: replayDelay },
  { name: "limits", stops: ["lead"], look: limits },
  { name: "sidecar_login", stops: ["lead"], look: sidecarLogin },
  { name: "replication_login", stops: ["lead", "follow"], look: replicationLogin },
  {
    name: "gateway_login",
    stops: ["lead", "login"],
    applies: ({ gateway }) => gateway !== undefined,
    look: gatewayLogin,
  },
  { name: "tablespaces", stops: ["lead"], look: tablespaces },
  { name: "preload_libraries", stops: ["lead"], look: preloadLibraries },
  { name: "locales", stops: ["lead"], look: locales },
  { name: "collations", stops: ["lead"], look: collations },
  { name: "extensions", stops: ["lead"], look: extensions },
  { name: "settings", stops: ["lead"], look: settings },
  { name: "next_start", stops: ["lead"], look: nextStart },
  { name: "access_rules", stops: ["lead"], look: accessRules },
  { name: "private_files", stops: ["lead", "follow"], look: privateFiles },
  { name: "connections", stops: [], look: connections },
  { name: "host_names", stops: [], look: hostNames },
  { name: "client_logins", stops: [], look: clientLogins },
  { name: "prepared_transactions", stops: [], look: preparedTransactions },
  { name: "wraparound", stops: [], look: wraparound },
];
