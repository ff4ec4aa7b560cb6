// needs: postgres
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { compileOtherExtension } from "@quorate/lab/servers/other-extension.ts";
import { test } from "tap";

test("the id of the resource manager, beside another extension", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  const other = await compileOtherExtension(cluster.bin, cluster.dir);
  const idFile = path.join(n1.data, "quorate_resource_manager");
  const refusal = async (): Promise<string> => {
    await writeFile(n1.logFile, "");
    await n1.launch();
    t.equal(await n1.exited(), 1);
    return n1.log();
  };

  for (const libraries of [`quorate,${other}`, `${other},quorate`]) {
    await n1.configure(`shared_preload_libraries = '${libraries}'`);
    t.match(
      await refusal(),
      /FATAL: +quorate and another extension both use WAL resource manager ID 128: .*"other".*\n.*HINT: .*--resource-manager-id/,
      libraries,
    );
  }
  for (const text of ["", "127\n", "256\n", "140 141\n"]) {
    await writeFile(idFile, text);
    t.match(await refusal(), /does not hold a WAL resource manager ID/, JSON.stringify(text));
  }

  await writeFile(idFile, "140\n");
  await n1.configure("quorate.resource_manager_id = 141");
  await n1.start();
  await cluster.lead("n1", 2, "1(n1)");
  await n1.kill9();
  await n1.start();
  await cluster.lead("n1", 3, "1(n1)");
  t.equal(await n1.value("show quorate.resource_manager_id"), "140", "no setting changes it");
  t.same(await n1.sql("select rm_id, rm_name from pg_get_wal_resource_managers() where not rm_builtin"), [
    ["128", "other"],
    ["140", "quorate"],
  ]);
});
