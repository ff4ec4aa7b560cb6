/** Operations on company logins, and on an operator's lines for pg_hba.conf. */
import { loginMethods } from "@quorate/config/login-roles.ts";
import { loginSections } from "@quorate/config/logins-config.ts";
import { z } from "zod";
import { bad } from "../error-codes.ts";
import { bySpec, type Requirement, standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const notInSpec: Requirement = {
  ...bySpec,
  refusal: (command) => bad(`on Kubernetes the operator does "${command}": change spec.logins`),
};
const forSettings = [standalone(), notInSpec];

const logins = () => import("../access/logins.ts");
const roles = () => import("../access/login-roles.ts");

export const rows = {
  "login certificate": row({
    scope: "all",
    input: { caFile: z.string() },
    requires: forSettings,
    run: async (cluster, input) => (await logins()).useCertificates(cluster, input),
  }),
  "login ldap": row({
    scope: "all",
    input: {
      urls: z.array(z.string()),
      userDn: text,
      searchBase: text,
      searchFilter: text,
      bindDn: text,
      passwordFile: text,
      caFile: text,
      timeoutMs: count,
      force: flag,
    },
    requires: forSettings,
    run: async (cluster, input) => (await logins()).useLdap(cluster, input),
  }),
  "login oauth": row({
    scope: "all",
    input: {
      issuer: z.string(),
      audience: z.string(),
      roleClaim: texts,
      scope: text,
      jwksUrl: text,
      caFile: text,
      force: flag,
    },
    requires: forSettings,
    run: async (cluster, input) => (await logins()).useOauth(cluster, input),
  }),
  "login off": row({
    scope: "all",
    input: { method: z.enum(loginSections) },
    requires: forSettings,
    run: async (cluster, { method }) => (await logins()).switchOff(cluster, method),
  }),
  "login rules": row({
    scope: "all",
    input: { hba: text, ident: text, none: flag },
    requires: forSettings,
    run: async (cluster, input) => (await logins()).putRules(cluster, input),
  }),
  "login allow": row({
    scope: "serving",
    input: { name: z.string(), method: z.enum(loginMethods) },
    requires: [standalone()],
    run: async (cluster, { name, method }) => (await roles()).allow(cluster, name, method),
  }),
  "login revoke": row({
    scope: "serving",
    input: { name: z.string() },
    requires: [standalone()],
    run: async (cluster, { name }) => (await roles()).revoke(cluster, name),
  }),
  "login copy": row({
    scope: "all",
    input: { config: z.string() },
    requires: [standalone()],
    run: async (cluster, { config }) => (await logins()).copyToGateway(cluster, config),
  }),
  "login show": row({
    scope: "all",
    input: {},
    requires: [standalone()],
    run: async (cluster) => (await logins()).show(cluster),
  }),
};
