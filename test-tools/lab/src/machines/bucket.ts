/** S3-compatible storage (s3rver) over TLS, with one bucket. */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { certify, freePort, newAuthority, newKey } from "@quorate/common";
import type { Teardown } from "../told.ts";
import { Service } from "./site.ts";

/** Returns its authority, and the variables that lead to it. */
export async function startBucket(test: Teardown, address: string, bucket: string) {
  const root = mkdtempSync(path.join(tmpdir(), "quorate-bucket-"));
  const [authority, key, port] = [await newAuthority("storage"), newKey(), await freePort()];
  const pem = path.join(root, "server.pem");
  writeFileSync(
    pem,
    key + (await certify({ name: "storage", unit: "node", hosts: [address], days: 1 }, key, authority)),
  );
  const program = fileURLToPath(import.meta.resolve("s3rver/bin/s3rver.js"));
  const options = `--directory ${root}/store --address ${address} --port ${port} --key ${pem} --cert ${pem} --no-vhost-buckets --configure-bucket ${bucket}`;
  const server = new Service(
    ["setpriv", "--pdeathsig=KILL", process.execPath, program, ...options.split(" ")],
    process.env,
  );
  test.teardown(async () => {
    server.child.kill("SIGKILL");
    await server.ended;
    rmSync(root, { recursive: true, force: true });
  });
  await server.says(/listening/);
  const variables = {
    AWS_ENDPOINT_URL: `https://${address}:${port}`,
    AWS_ENDPOINT_URL_S3: "",
    AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "",
    AWS_ACCESS_KEY_ID: "S3RVER",
    AWS_SECRET_ACCESS_KEY: "S3RVER",
    AWS_SESSION_TOKEN: "",
  };
  return { authority: authority.cert, variables };
}
