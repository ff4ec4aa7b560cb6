/** What a REST thread is given, and what it says. */
import type { RestConfig } from "@quorate/config/rest-config.ts";
import type { ConfigFiles } from "../config/config-files.ts";

/** A thread keeps it for life: a new configuration gets new threads. */
export type Setup = {
  readonly config: RestConfig;
  readonly host: string;
  readonly threads: number;
  readonly silentPeerMs: number;
  readonly password: string | undefined;
  readonly jwtSecret: string | undefined;
  readonly https: ConfigFiles["tls"];
  /** The gateway's own port. */
  readonly gateway: {
    readonly host: string;
    readonly port: number;
    readonly tls: boolean;
    readonly proxyFrom: readonly string[];
    readonly logClients?: boolean;
  };
};

export type ThreadData = {
  readonly setup: Setup;
  /** Undefined without the addon: the thread opens the port itself. */
  readonly fd: number | undefined;
  readonly counts: SharedArrayBuffer;
};

export type FromThread = { kind: "listening" } | { kind: "warn"; text: string; reason: string };
export type Warn = (text: string, error: unknown) => void;
