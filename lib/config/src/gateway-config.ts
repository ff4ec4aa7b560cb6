/** gateway.json: every value has a default and a bound (docs/settings.md explains them). */
import { isIP } from "node:net";
import { z } from "zod";
import { tenantLimits } from "./fleet-map.ts";
import { loginsConfigSchema } from "./logins-config.ts";
import { restConfigSchema } from "./rest-config.ts";

const port = z.int().min(0).max(65_535);
const ms = z.int().min(0).max(86_400_000);
const count = z
  .int()
  .min(0)
  .max(2 ** 50);

const network = z.string().refine(isNetwork, "must be an address (10.1.2.3) or a network (10.0.0.0/8)");

function isNetwork(text: string): boolean {
  const slash = text.indexOf("/");
  const version = isIP(slash < 0 ? text : text.slice(0, slash));
  const bits = slash < 0 ? "0" : text.slice(slash + 1);
  return version !== 0 && /^\d{1,3}$/.test(bits) && Number(bits) <= (version === 4 ? 32 : 128);
}

/** It looks like a list, a pattern, a quotation or a keyword, but would be one literal name, so a rejection would miss. */
export const isAmbiguous = (name: string): boolean =>
  !name.startsWith("/") &&
  (/[,*"]/.test(name) ||
    (/^(all|replication|same(user|role|group|host|net))$/i.test(name) && name !== name.toLowerCase()));
const ambiguity =
  'is ambiguous: write several names as ["a", "b"], keywords such as all in lower case, and a pattern or an unusual name as a regular expression like /^app_';

/** What pg_hba.conf would take for something else must not pass for a name that nobody has. */
const ruleName = z
  .string()
  .refine((name) => !/^([+/]?$|@)/.test(name), "must be a name, +role or /regular expression, and no @file")
  .refine((name) => !isAmbiguous(name), ambiguity);
/** The words all, samehost and samenet have this form, too. */
const hostName = /^\.?([a-z0-9_-]+\.)*[a-z][a-z0-9_-]*$/i;
const ruleAddress = z
  .string()
  .refine(
    (text) => isNetwork(text) || hostName.test(text),
    "must be an address (10.1.2.3), a network (10.0.0.0/8), the name of a host, all, samehost or samenet",
  )
  .refine((text) => !isAmbiguous(text), ambiguity);
const oneOrMore = <T extends z.ZodType>(each: T) => z.union([each, z.array(each).min(1).max(1_000)]);

/** As a line of pg_hba.conf: the first that fits counts, and if none does, nobody gets in. */
const accessRule = z.strictObject({
  /** hostssl: only connections with TLS; hostnossl: only those without. */
  type: z.enum(["host", "hostssl", "hostnossl"]).default("host"),
  /**
   * Names, or all, sameuser, samerole, replication (physical replication, which `all` doesn't include); as for users,
   * +role and /regular expression.
   */
  database: oneOrMore(ruleName).default("all"),
  user: oneOrMore(ruleName).default("all"),
  address: oneOrMore(ruleAddress).default("all"),
  action: z.enum(["allow", "reject"]),
});

const server = z.strictObject({ host: z.string(), port }).optional();
const sidecars = z
  .array(z.strictObject({ host: z.string(), grpcPort: port }))
  .max(1000)
  .default([]);

const shard = z
  .strictObject({ name: z.string().regex(/^\w{1,30}$/), server, sidecars })
  .refine((each) => each.server !== undefined || each.sidecars.length > 0, "needs a server or sidecars");

export const tracingSchema = z.strictObject({
  endpoint: z
    .url({ protocol: /^https?$/, error: "give the collector's address, as http://host:4318" })
    .regex(/^[^@?#]*$/, "must have no password and no query: put secrets into OTEL_EXPORTER_OTLP_HEADERS")
    .optional(),
  ratio: z.number().min(0).max(1).default(0.001),
  perSecond: z.number().int().min(1).default(100),
});

export const gatewayConfigSchema = z.strictObject({
  listen: z
    .strictObject({
      host: z.string().default("127.0.0.1"),
      port: port.default(6432),
      readPort: port.optional(),
    })
    .prefault({}),
  /**
   * Load balancers and other proxies: their connections must begin with a header of the PROXY protocol, which names the
   * client. From elsewhere such a header is refused.
   */
  proxyFrom: z.array(network).max(1_000).default([]),
  /** Who may log in from where; without it everybody may. */
  access: z.array(accessRule).min(1).max(1_000).optional(),
  /** One fixed server … */
  server,
  /** … or the sidecars of a cluster, which tell who leads. */
  sidecars,
  /** During a major upgrade: the new cluster. Its sidecars are at those ports or, plus the offset, beside them. */
  upgrade: z
    .strictObject({
      portOffset: z.int(),
      systemIdentifier: z.string(),
      shards: z.record(z.string(), z.string()).optional(),
    })
    .optional(),
  /** The other shards of sharded databases. `server` or `sidecars` above name their home. Empty: it is the only one. */
  shards: z
    .array(shard)
    .max(63)
    .refine((all) => new Set(all.map(({ name }) => name)).size === all.length, "must differ in their names")
    .optional(),
  /** It serves the tenants of a fleet. `server` or `sidecars` above name the fleet's own cluster, which has the map. */
  fleet: z
    .strictObject({
      keyFile: z.string(),
      mapFile: z.string().default("fleet-map.json"),
      /** A client that asks for `TENANT.domain` by SNI gets that tenant. */
      domain: z
        .string()
        .regex(/^([a-z0-9-]+\.)*[a-z0-9-]+$/, "must be a host name in lower case")
        .optional(),
      /** A tenant without clients is let go after this time. */
      idleMs: ms.default(60_000),
      /** For tenants whose entry names none. */
      clients: tenantLimits.clients.default(1_000),
      servers: tenantLimits.servers.default(50),
      /** Server connections of all tenants together. */
      allServers: z.int().min(10).max(1_000_000).default(10_000),
      /** What the connections of one tenant may keep in the gateway's memory. */
      memoryBytes: count.min(1024 * 1024).default(128 * 1024 * 1024),
      /** Tenants that may be woken within a minute without a successful login: in all, and by one address. */
      wakes: z.int().min(1).max(100_000).default(100),
      wakesPerAddress: z.int().min(1).max(100_000).default(10),
    })
    .optional(),
  /** What it shows to sidecars, PEM files; they must show a certificate of the same authority. */
  sidecarTls: z.strictObject({ ca: z.string(), cert: z.string(), key: z.string() }).optional(),
  /** The cluster's token: what it shows to sidecars where there are no certificates. */
  sidecarTokenFile: z.string().optional(),
  /** Where this gateway is: followers of the same zone are read first. */
  zone: z.string().optional(),
  workers: z.int().min(1).max(64).default(1),
  /**
   * native: batched I/O by the addon, with io_uring where the kernel offers it; epoll: the same without io_uring; net:
   * Node's own sockets; auto: native where it can be built.
   */
  transport: z.enum(["auto", "net", "native", "epoll"]).default("auto"),
  authentication: z
    .strictObject({
      /** scram: clients are checked against the server's own verifiers; trust: not at all. */
      method: z.enum(["scram", "trust"]).default("scram"),
      /** The gateway's own account, which may read pg_authid. */
      user: z.string().default("postgres"),
      database: z.string().default("postgres"),
      passwordFile: z.string().optional(),
      /** The cluster's own roles: no client may log in as one of them. */
      refuse: z.array(z.string()).default(["quorate_control", "quorate_replication", "quorate_gateway"]),
      keepMs: ms.default(10_000),
      /** The server's pg_hba.conf counts for the addresses of clients, too. */
      pgHba: z.boolean().default(false),
    })
    .refine(({ method, pgHba }) => method === "scram" || !pgHba, "pgHba needs the method scram")
    .prefault({}),
  /** Other ways to log in, for roles that opt in. */
  logins: loginsConfigSchema.optional(),
  tls: z
    .strictObject({ certFile: z.string(), keyFile: z.string(), required: z.boolean().default(false) })
    .optional(),
  pool: z
    .strictObject({
      /** Server connections per database and user, divided among the workers. */
      size: z.int().min(1).max(10_000).default(20),
      /** Server connections in all; 90 where they are not leased. */
      total: z.int().min(1).max(100_000).optional(),
      serverIdleMs: ms.default(600_000),
      serverLifetimeMs: ms.default(3_600_000),
      /** How long a request may wait for a server connection, or for a leader. */
      waitMs: ms.default(30_000),
      connectTimeoutMs: ms.default(5_000),
    })
    .prefault({}),
  /** Each sidecar leases shares of its Postgres's connections to gateways. */
  budget: z
    .strictObject({
      lease: z.boolean().default(true),
      /** Connections to a node whose sidecar can't be asked. */
      unleased: z.int().min(1).max(10_000).default(5),
    })
    .prefault({}),
  /** The node that this gateway belongs to: reads that may be answered there are. */
  home: z.string().optional(),
  /** The server on this machine, which is reached by its socket for gateways instead of at this host and port. */
  localServer: z
    .strictObject({ host: z.string(), port, socketDirectory: z.string().startsWith("/") })
    .optional(),
  /** Reads on followers, for sessions that ask for them (quorate.read) and on listen.readPort. */
  reads: z
    .strictObject({
      /** How long a read waits for a follower: for a connection, and for what the session has seen. */
      waitMs: ms.default(300),
      /** For sessions on listen.readPort that have chosen no level. */
      portLevel: z.enum(["eventual", "current"]).default("current"),
      /** Followers that lag by more are not read. */
      mostLagBytes: z
        .int()
        .min(0)
        .max(2 ** 50)
        .default(64 * 1024 * 1024),
    })
    .prefault({}),
  limits: z
    .strictObject({
      clients: z.int().min(1).max(1_000_000).default(20_000),
      /** Has no effect, and never had. Files that name it are still accepted. */
      waiting: z.int().min(0).max(1_000_000).optional(),
      loginTimeoutMs: ms.default(60_000),
      /** 0: none. A session that is idle; a transaction that is; one request; one transaction. */
      clientIdleMs: ms.default(0),
      idleInTransactionMs: ms.default(0),
      requestMs: ms.default(0),
      transactionMs: ms.default(0),
      /** 0: none. Rows, and bytes, that a statement may return. */
      resultRows: count.default(0),
      resultBytes: count.default(0),
      /** How long a request may continue after its client has left. */
      abandonedMs: ms.default(30_000),
      /** A client or server whose machine answers nothing for so long is given up. 0: the system decides. */
      silentPeerMs: ms
        .refine((value) => value === 0 || value >= 2_000, "must be 0, or at least 2000")
        .default(20_000),
    })
    .prefault({}),
  /** Other limits for a user, a database, or a user in a database; of all that fit the last one wins. */
  overrides: z
    .array(
      z.strictObject({
        database: z.string().optional(),
        user: z.string().optional(),
        /** As in pool … */
        size: z.int().min(1).max(10_000).optional(),
        waitMs: ms.optional(),
        /** Clients, and transactions at once (0: no limit), of all whom this override is for together. */
        clients: z.int().min(0).max(1_000_000).optional(),
        running: z.int().min(0).max(10_000).optional(),
        /** … and as in limits. */
        clientIdleMs: ms.optional(),
        idleInTransactionMs: ms.optional(),
        requestMs: ms.optional(),
        transactionMs: ms.optional(),
        resultRows: count.optional(),
        resultBytes: count.optional(),
      }),
    )
    .max(1_000)
    .default([]),
  admin: z
    .strictObject({
      /** The name of the console's database. */
      database: z.string().default("quorate"),
      /** The users that may use the console; without authentication only `postgres`. */
      users: z.array(z.string()).default(["postgres"]),
      /** Who may only look (SHOW). */
      viewers: z.array(z.string()).default([]),
    })
    .prefault({}),
  tracing: tracingSchema.optional(),
  rest: restConfigSchema.optional(),
  metrics: z.strictObject({ host: z.string().default("127.0.0.1"), port }).optional(),
  /** Logs each login, and for which client each server process works, so that an audit line can be traced. */
  logClients: z.boolean().optional(),
  log: z
    .strictObject({
      level: z.enum(["debug", "info", "warn", "error", "silent"]).default("info"),
      file: z.string().optional(),
    })
    .prefault({}),
  /** The user that it becomes if root starts it. That user must be able to read its files. */
  runAs: z.string().min(1).optional(),
  drainMs: ms.default(30_000),
});
