import { test } from "tap";
import { connectBySslMode } from "../src/postgres/source-login.ts";

const errors = {
  rules: Object.assign(new Error("no pg_hba.conf entry"), { code: "28000" }),
  password: Object.assign(new Error("password authentication failed"), { code: "28P01" }),
  noTls: new Error("The server does not support SSL connections"),
};

type Server = { readonly tls?: Error; readonly plain?: Error };

/** The kinds of connection that were tried, and the error in the end. */
async function attempts(sslmode: string, server: Server, host = "db"): Promise<(string | Error)[]> {
  const tried: (string | Error)[] = [];
  const login = { source: { host, port: 1, user: "u", database: "d", sslmode }, secret: {} };
  await connectBySslMode(login, async ({ ssl }) => {
    const kind = ssl === false ? "plain" : "tls";
    tried.push(kind);
    return server[kind] && Promise.reject(server[kind]);
  }).catch((error: Error) => tried.push(error));
  return tried;
}

test("only prefer and allow try the other kind of connection, and only if the kind was the problem", async (t) => {
  const { rules, password, noTls } = errors;
  t.same(await attempts("prefer", {}), ["tls"]);
  t.same(await attempts("prefer", { tls: noTls }), ["tls", "plain"]);
  t.same(await attempts("prefer", { tls: rules, plain: password }), ["tls", "plain", password]);
  t.same(await attempts("prefer", { tls: password }), ["tls", password]);
  t.same(await attempts("allow", { plain: rules }), ["plain", "tls"]);
  t.same(await attempts("allow", { plain: rules, tls: noTls }), ["plain", "tls", rules]);
  t.same(await attempts("disable", { plain: rules }), ["plain", rules]);
  for (const sslmode of ["require", "verify-ca", "verify-full"]) {
    t.same(await attempts(sslmode, { tls: noTls }), ["tls", noTls], sslmode);
  }
  t.same(await attempts("require", {}, "/run/postgresql"), ["plain"]);
});
