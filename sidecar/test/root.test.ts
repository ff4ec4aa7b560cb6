// needs: time
/** A sidecar that root starts. A superuser of the database can do all that the user postgres can. */
import { mkdtempSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { livePid, postgresUser } from "@quorate/common";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { SidecarUnderTest } from "@quorate/lab/sidecars/harness.ts";
import { test } from "tap";

const forRoot = { skip: process.getuid?.() !== 0 && "needs root" };

test("it runs as postgres, and links in its directory lead to nothing of root's", forRoot, async (t) => {
  const sidecar = await SidecarUnderTest.make(t);
  await sidecar.start();
  const pid = livePid(path.join(sidecar.root, "sidecar.pid"));
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  t.match(status, new RegExp(`^Uid:(\\t${postgresUser()?.uid}){4}$`, "m"));
  t.match(status, /^CapEff:\s*0+$/m);
  t.notMatch(status, /^Groups:.*\b0\b/m);
  await sidecar.end("SIGKILL");

  const roots = mkdtempSync(path.join(tmpdir(), "roots-"));
  t.teardown(() => rmSync(roots, { recursive: true }));
  writeFileSync(path.join(roots, "shadow"), "secret\n");
  rmSync(path.join(sidecar.root, "run"), { recursive: true });
  symlinkSync(roots, path.join(sidecar.root, "run"));
  await t.rejects(sidecar.start());
  t.equal(statSync(roots).uid, 0);

  sidecar.configure({ postgres: { binDir: "bin", osUser: "daemon" } });
  t.equal(loadSidecarConfig(sidecar.configFile).postgres.osUser, "postgres", "root acts for no other user");
  sidecar.configure({ tokenFile: path.join(roots, "shadow") });
  t.throws(() => loadSidecarConfig(sidecar.configFile), /which the node's user postgres can't read/);
});
