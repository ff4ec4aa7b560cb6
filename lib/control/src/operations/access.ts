/** Operations on who gets in: connections, roles, databases, secrets, certificates, and logins of the web page. */
import { secretNames } from "@quorate/proto/management.ts";
import { z } from "zod";
import { filesOf } from "../deployment/deployment.ts";
import { isForAllShards } from "../deployment/target.ts";
import { standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const name = z.string();
const node = { role: z.enum(["leader", "follower"]).exactOptional(), node: text };
const byFleetUrl = standalone('use "quorate fleet url"', "`fleet url`");
const ownAuthority = standalone(
  'it uses the certificates of its hosts, which "quorate fleet tend" renews',
  "`fleet tend`",
);

const accounts = () => import("../access/accounts.ts");
const authority = () => import("../access/authority.ts");
const connect = () => import("../access/connect.ts");
const logins = () => import("../access/web-logins.ts");
const rotation = () => import("../access/rotate-secrets.ts");

const list = (what: "database" | "role") =>
  row({
    scope: "either",
    input: {},
    requires: [],
    run: async (cluster) => (await accounts()).list(cluster, what),
  });

const setRole = (how: "create" | "alter") =>
  row({
    scope: "serving",
    input: { name, passwordFile: text },
    requires: [],
    run: async (cluster, input) => (await accounts()).setRole(cluster, how, input.name, input),
  });

export const rows = {
  url: row({
    scope: "either",
    input: { ...node, all: flag, allGateways: flag, haproxy: flag },
    requires: [byFleetUrl],
    run: async (cluster, input, target) =>
      input.haproxy === true
        ? { haproxy: await (await import("../access/haproxy.ts")).haproxyOf(cluster) }
        : (await connect()).url(cluster, { ...target, ...input }),
  }),
  /** It takes over the input and output of this process. */
  psql: row({
    scope: "either",
    input: { ...node, superuser: flag, args: z.array(z.string()) },
    requires: [],
    run: async (cluster, input, target) => ({
      exitCode: await (await connect()).psql(cluster, { ...target, ...input }, input.args),
    }),
  }),
  "database list": list("database"),
  "database create": row({
    scope: "serving",
    input: { name, owner: text, locale: text },
    requires: [standalone('use "quorate fleet create"', "`fleet create`")],
    run: async (cluster, { name, owner, locale }) =>
      (await accounts()).createDatabase(cluster, name, owner, locale),
  }),
  "database fix-ctype": row({
    scope: "serving",
    input: { name },
    requires: [],
    run: async (cluster, { name }) => (await import("../access/fix-ctype.ts")).fixCtype(cluster, name),
  }),
  "role list": list("role"),
  "role create": setRole("create"),
  "role password": setRole("alter"),
  secret: row({
    scope: "either",
    input: { name: z.enum(secretNames), former: z.int().min(1).exactOptional() },
    requires: [byFleetUrl],
    run: async (cluster, { name, former }, target) =>
      (await accounts()).readSecret(cluster, name, isForAllShards(cluster, target), former),
  }),
  "secret rotate": row({
    scope: "serving",
    input: { name, passwordFile: text, now: flag },
    requires: [],
    run: async (cluster, input) => (await rotation()).rotate(cluster, input.name, input),
  }),
  "secret retire": row({
    scope: "serving",
    input: { name },
    requires: [],
    run: async (cluster, { name }) => (await rotation()).retire(cluster, name),
  }),
  "certs operator": row({
    scope: "either",
    input: { name, out: text, days: count },
    requires: [ownAuthority],
    run: async (cluster, input) => (await accounts()).issueOperator(cluster, input.name, input),
  }),
  "certs renew": row({
    scope: "all",
    input: { days: count, gatewayNames: texts },
    requires: [ownAuthority],
    run: async (cluster, input) =>
      filesOf(cluster).authority?.renew(input) ?? (await accounts()).renewOnNodes(cluster, input),
  }),
  "certs rotate": row({
    scope: "all",
    input: { retire: flag },
    requires: [ownAuthority],
    run: async (cluster, input) => (await authority()).rotate(cluster, input),
  }),
  "certs revoke": row({
    scope: "all",
    input: { name },
    requires: [ownAuthority],
    run: async (cluster, { name }) => (await authority()).revoke(cluster, name),
  }),
  "web login": row({
    scope: "all",
    input: { name, role: z.enum(["look", "operate"]), hours: z.int().positive() },
    requires: [standalone()],
    run: async (cluster, input) => (await logins()).login(cluster, input.name, input),
  }),
  "web revoke": row({
    scope: "all",
    input: { name },
    requires: [standalone()],
    run: async (cluster, { name }) => (await logins()).revoke(cluster, name),
  }),
};
