// needs: postgres, other-majors
/** A fleet of one host with its backups in S3 (s3rver, which checks only a key's id). */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { certify, freePort, newAuthority, newKey } from "@quorate/common";
import t from "tap";
import { testFleet, until } from "./lib.ts";

await t.test("a wrong bucket or key is refused, and new keys reach the nodes", async (test) => {
  await using ends = new AsyncDisposableStack();
  const { run, net, dir, paths } = ends.use(testFleet(test));
  const [authority, key, port] = [await newAuthority("s3"), newKey(), await freePort()];
  const cert = await certify({ name: "s3", unit: "node", hosts: ["127.0.0.1"], days: 1 }, key, authority);
  for (const [name, text] of Object.entries({ key, cert, authority: authority.cert })) {
    writeFileSync(`${dir}/${name}`, text);
  }
  const program = fileURLToPath(new URL("../bin/s3rver.js", import.meta.resolve("s3rver")));
  const words = `-d s3 -a 127.0.0.1 -p ${port} --key key --cert cert --no-vhost-buckets --configure-bucket good --silent`;
  const server = spawn(process.execPath, [program, ...words.split(" ")], { cwd: dir });
  ends.defer(() => void server.kill("SIGKILL"));
  await once(server.stdout, "data");
  const up = (bucket: string, id: string, secret: string) =>
    run(`fleet up --host h1=${net}.1/a --backup s3://${bucket}/fleet`, [], {
      AWS_ACCESS_KEY_ID: id,
      AWS_SECRET_ACCESS_KEY: secret,
      AWS_ENDPOINT_URL: `https://127.0.0.1:${port}`,
      AWS_ENDPOINT_URL_S3: "",
      AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "",
      AWS_CA_BUNDLE: `${dir}/authority`,
    });

  await test.rejects(up("good", "TYPO", "first"), /403/);
  await test.rejects(up("typo", "S3RVER", "first"), /404/);
  await up("good", "S3RVER", "first");
  await test.rejects(up("other", "S3RVER", "first"), /made with other backups/);
  await test.rejects(up("good", "TYPO", "second"), /403/);
  test.equal(readFileSync(`${dir}/hosts/h1/secrets/s3.key`, "utf8"), "S3RVER");
  await up("good", "S3RVER", "second");
  const conf = `${paths("h1").node("fleet")}/backup/pgbackrest.conf`;
  await until("the new key", () => readFileSync(conf, "utf8").includes("secret=second"));
});
