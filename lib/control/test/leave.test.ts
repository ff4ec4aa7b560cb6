import { accessOfHba, hbaOfAccess } from "@quorate/config/stock-hba.ts";
import t from "tap";
import { stockPostgresqlConf, withoutNodeSettings, withSettings } from "../src/leave/stock-settings.ts";

t.test("a gateway's rules become lines of pg_hba.conf", async (t) => {
  t.same(hbaOfAccess(undefined, false), ["host all all all scram-sha-256"]);
  const access = [
    { address: ["10.1.66.7", "fd00::1", ".example.com"], action: "reject" },
    { type: "hostnossl", action: "allow" },
    {
      database: ["sameuser", "a b"],
      user: ["+night shift", '/^x"{1,2}', "#\nhost"],
      address: "10.0.0.0/8",
      action: "allow",
    },
  ];
  t.same(hbaOfAccess(access, true), [
    "host all all 10.1.66.7/32 reject",
    "host all all fd00::1/128 reject",
    "host all all .example.com reject",
    'hostssl sameuser,"a b" +"night shift","/^x""{1,2}","#?host" 10.0.0.0/8 scram-sha-256',
  ]);
  t.equal(hbaOfAccess(access, false)[3], "hostnossl all all all scram-sha-256", "without the demand for TLS");
});

t.test("a rule whose name would match nobody is refused", async (t) => {
  for (const who of [
    { user: "contractor,intern" },
    { user: ["+a,+b"] },
    { user: '"all"' },
    { database: "*" },
    { database: "shop_*" },
    { database: "ALL" },
    { address: "All" },
  ]) {
    t.throws(() => hbaOfAccess([{ ...who, action: "reject" }], false), /is ambiguous/, JSON.stringify(who));
  }
});

t.test("the lines in a backup become rules again", async (t) => {
  const lines = [
    'host all +"night shift","/^x""{1,2}" 10.1.66.7/32 reject',
    "hostssl sameuser,shop all .example.com scram-sha-256",
  ];
  t.same(hbaOfAccess(accessOfHba(`# A comment\n${lines.join("\n")}\n`), false), lines);
  t.match(accessOfHba('host ALL "a,*" all reject'), [{ database: ["/^ALL$"], user: ["/^a,\\*$"] }]);
  t.equal(accessOfHba(hbaOfAccess(undefined, false).join()), undefined, "the default stays the default");
});

t.test("a restore admits nobody whom the backup's rules kept out", async (t) => {
  const restored = (...lines: string[]) => hbaOfAccess(accessOfHba(lines.join("\n")), false);
  const [nobody, onlyTls] = ["host all all all reject", "hostssl all all all scram-sha-256"];
  t.same(restored("# A comment"), [nobody], "no line");
  t.same(restored(onlyTls), [onlyTls], "the demand for TLS");
  t.same(restored("host all shop ALL scram-sha-256"), [nobody], "a host's name is no keyword");
  t.same(restored("host all all SameNet scram-sha-256", onlyTls), [onlyTls]);
});

t.test("the stock server gets the cluster's settings, and none that name a node's files", async (t) => {
  const quorateConf = `# Written by the sidecar
work_mem = '5MB'
max_connections = '100'
wal_sender_timeout = '5s'
tcp_user_timeout = '1min'
listen_addresses = '10.0.1.1'
archive_command = '/node/backup/pgbackrest-archive-push %p'
ssl_key_file = '/node/run/tls/key.pem'
quorate.node_id = 'n1'
quorate_disk.min_free = '5'
allow_alter_system = 'off'
shared_preload_libraries = 'quorate,pg_cron'
include_if_exists 'quorate-leader.conf'
`;
  const text = stockPostgresqlConf({
    postgresqlConf: "#port = 1\n Data_Directory='/node/data'\ndatestyle = 'iso'\ninclude 'quorate.conf'\n",
    quorateConf: withSettings(quorateConf, { work_mem: "6MB", shared_preload_libraries: "" }),
    limits: { max_connections: 200 },
    hasCertificate: false,
  });
  t.same(
    text.split("\n").filter((line) => /^[^#]/.test(line)),
    [
      "datestyle = 'iso'",
      "tcp_user_timeout = '1min'",
      "work_mem = '6MB'",
      "max_connections = '200'",
      "shared_preload_libraries = 'pg_cron'",
      "listen_addresses = '*'",
      "ssl = 'off'",
      "unix_socket_permissions = '0700'",
    ],
  );
  const altered = "recovery_target_time = 'x'\nprimary_conninfo = 'host=a'\njit = 'off'";
  t.equal(withoutNodeSettings(altered, ["primary_conninfo"]), "primary_conninfo = 'host=a'\njit = 'off'");
});
