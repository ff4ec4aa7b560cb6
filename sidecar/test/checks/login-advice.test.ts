import pg from "pg";
import { test } from "tap";
import { holdersInTitles } from "../../src/checks/connection-probe.ts";
import { fixForConnection, fixForLogin, fixForOwnLogin } from "../../src/checks/login-advice.ts";

const refusal = (code: string, message: string): Error =>
  Object.assign(new pg.DatabaseError(message, 0, "error"), { code });
const failure = (code: string): Error => Object.assign(new Error(code), { code });
const mend = (error: Error): string => fixForLogin(error, { user: "gate", passwordFile: "/p" }, "n1");

test("each error of a login gets its own fix", async (t) => {
  const cases = [
    ["28000", 'role "gate" is not permitted to log in', /: ALTER ROLE "gate" LOGIN;$/],
    ["53300", 'too many connections for role "gate"', /: ALTER ROLE "gate" CONNECTION LIMIT -1;$/],
    ["53300", 'too many connections for database "postgres"', /: ALTER DATABASE postgres CONNECTION LIMIT/],
    ["42501", 'permission denied for database "postgres"', /GRANT CONNECT/],
    ["42501", "permission denied for table pg_authid", /GRANT SELECT \(rolname.* ON pg_authid/],
    ["42501", "permission denied to start WAL sender", /REPLICATION;$/],
    ["28000", 'pg_hba.conf rejects connection for host "::1", user "certificate"', /node restart n1/],
  ] as const;
  for (const [code, message, fix] of cases) {
    t.match(mend(refusal(code, message)), fix, message);
  }
  t.match(mend(failure("CERT_HAS_EXPIRED")), /certs renew/);
  t.match(mend(failure("CERT_NOT_YET_VALID")), /clocks/);
  t.match(fixForConnection(failure("EAI_AGAIN"), "n2", { host: "db", port: 1 }), /can't resolve db/);
});

test("a role isn't blamed for its server", async (t) => {
  const cases = [
    [
      "53300",
      "remaining connection slots are reserved for roles with the SUPERUSER attribute",
      /"connections"/,
    ],
    ["58P01", 'could not open shared memory segment "/PostgreSQL.1": No such file', /node restart n1/],
    ["XX001", "invalid page in block 0 of relation global/1260", /knows no fix .*\(SQLSTATE XX001\)/],
    ["XX000", "cache lookup failed for database 5", /knows no fix/],
  ] as const;
  for (const [code, message, fix] of cases) {
    for (const text of [mend(refusal(code, message)), fixForOwnLogin(refusal(code, message), "n1")]) {
      t.match(text, fix, message);
      t.notMatch(text, /ALTER|GRANT/);
    }
  }
});

test("the titles of processes tell who has the connections", async (t) => {
  const titles = [
    "postgres: shop app 10.0.0.7(4711) idle\0\0",
    "postgres: main: shop app 10.0.0.7(4712) idle in transaction",
    "postgres: postgres postgres [local] SELECT",
    "postgres: walsender replicator 10.0.0.2(4713) streaming 0/1",
    "postgres: logical replication launcher ",
  ];
  t.same(holdersInTitles(titles), [
    { role: "shop", database: "app", client: "10.0.0.7", count: 2, idle: 1, inTransaction: 1 },
    { role: "postgres", database: "postgres", client: "[local]", count: 1, idle: 0, inTransaction: 0 },
  ]);
});
