/** What a fleet reaches outside: the servers that it imports from, and the places of its backups. Nothing connects. */
import t from "tap";
import { backupsIn } from "../src/backup-places.ts";
import { changeFor } from "../src/backups.ts";
import type { Fleet } from "../src/fleet-file.ts";
import { withHosts } from "../src/hosts.ts";
import { checkImportSource, parseImportSources } from "../src/import-sources.ts";

const hosts = withHosts([], ["h1=192.0.2.1/a"], {});

t.test("only listed servers are imported from, and never the fleet's own ports", async (t) => {
  const importFrom = parseImportSources(
    "DB.example.com,*.db.example.net,192.0.2.0/24,2001:db8::/32,localhost",
  );
  const check =
    (host: string, port = 5432) =>
    () =>
      checkImportSource({ hosts, importFrom }, { host, port });
  for (const host of ["db.Example.com", "a.b.db.example.net", "192.0.2.9", "192.0.2.1", "2001:db8::5"]) {
    t.doesNotThrow(check(host), host);
  }
  for (const host of [
    "db.example.com.example.org",
    "adb.example.net",
    "db.example.net",
    "198.51.100.1",
    "a,b.db.example.net",
    "3221225985",
  ]) {
    t.throws(check(host), /only from listed servers/, host);
  }
  for (const host of ["192.0.2.1", "::ffff:192.0.2.1", "localhost"]) {
    t.throws(check(host, 7010), /a port of the fleet itself/, host);
  }
  t.throws(() => checkImportSource({ hosts }, { host: "db.example.com", port: 5432 }), /only from listed/);
  for (const text of ["*", "*.", "192.0.2.0/33", "192.0.2.0/", "192.0.2", "a b"]) {
    t.throws(() => parseImportSources(text), /write servers like/, text);
  }
  t.same(parseImportSources(""), []);
});

t.test("the keys of a new bucket leave those of the former one alone", async (t) => {
  Object.assign(process.env, {
    AWS_ACCESS_KEY_ID: "id",
    AWS_SECRET_ACCESS_KEY: "secret",
    AWS_SESSION_TOKEN: "",
    AWS_CA_BUNDLE: "",
  });
  t.same(Object.keys(backupsIn("s3://first/path").files), ["secrets/s3.key", "secrets/s3.secret"]);
  const { backup, files } = backupsIn("s3://second/path", 1);
  t.same(Object.keys(files), ["backups-1/secrets/s3.key", "backups-1/secrets/s3.secret"]);
  const { settings, secrets } = changeFor({ backup, secret: "of the fleet" } as Fleet, "c0123456789abcdef");
  t.match(settings, {
    repository: { path: "/path/c0123456789abcdef", keyFile: "../../../backups-1/secrets/s3.key" },
    cipherKeyFile: "secrets/repository.key",
  });
  t.same(Object.keys(secrets), ["cipherKey"]);
});
