// needs: postgres
// timeout: 60 minutes
/** A cluster with its backups in GCS (a mock) and in Azure (Azurite). Every place has a key, so no identity is asked for. */
import { writeFileSync } from "node:fs";
import { freePortRange } from "@quorate/common";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";
import { marksSql, must, placesFor, valuesAt } from "../backup-set/lib.ts";
import { loopbackTls, startAzurite, startGcs } from "./storages.ts";

test("up, a second repository, expiry, verification and restores", async (t) => {
  const place = placesFor(t);
  const tls = await loopbackTls(t);
  const [gcs, azure] = [await startGcs(t, tls), await startAzurite(t, tls)];
  Object.assign(process.env, gcs.variables, azure.variables, {
    STORAGE_CA_BUNDLE: tls.caFile,
    AZURE_STORAGE_SAS_TOKEN: "",
  });
  const one = async () => ["--nodes", "1", "--base-port", String(await freePortRange())];
  const up = async (name: string, ...more: string[]): Promise<string> =>
    JSON.parse(await must("up", "--detach", "--json", "--dir", place(name), ...more)).url;
  const url = await up("main", "--backup", "gs://backups/shop", ...(await one()));
  const run = (...words: string[]) => must(...words, "--dir", place("main"));
  const refusal = async (...words: string[]) => (await quorate(...words, "--dir", place("main"))).stderr;
  await valuesAt(url, "create table marks as select 'a' as what");
  await run("backup", "set");

  gcs.rights.writes = false;
  t.match(await refusal("backup", "set", "gs://backups/other"), /lacks a right.*storage\.objects\.create/s);
  gcs.rights.writes = true;
  t.match(await refusal("backup", "set", "--second", "azure://quorate/missing"), /container doesn't exist/);
  await run("backup", "set", "--second", "azure://quorate/backups/shop");
  await valuesAt(url, "insert into marks values ('b')");
  writeFileSync(place("backup.json"), await run("secret", "backup"));

  writeFileSync(place("retention.json"), JSON.stringify({ retention: { full: 1 } }));
  await run("backup", "set", place("retention.json"));

  for (const which of ["first", "second"]) {
    const chosen = ["--repository", which];
    const labels = async (): Promise<string[]> =>
      JSON.parse(await run("backup", "list", "--json", ...chosen)).map(
        ({ label }: { label: string }) => label,
      );
    const [oldest = ""] = await labels();
    await run("backup", "now", "--type", "full", ...chosen);
    t.same(
      [(await labels()).length, (await labels()).includes(oldest)],
      [1, false],
      `${which}: the oldest has expired`,
    );
    await run("backup", "verify", ...chosen);
    await must(
      "restore",
      "latest",
      "--from-backup",
      place("backup.json"),
      "--into",
      place(which),
      ...chosen,
      ...(await one()),
    );
    t.same(await valuesAt(await up(which), marksSql), ["a b"], `${which}: restored by the secret alone`);
    await must("down", "--dir", place(which));
  }
  t.ok([...gcs.objects.keys()].some((name) => name.startsWith("shop/archive/main/")));
});
