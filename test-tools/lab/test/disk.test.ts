import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { whyNoLab } from "../src/clusters/netlab.ts";
import { makeDisk } from "../src/servers/disk.ts";

const skip = (await whyNoLab()) ?? false;

t.test(
  "a disk comes back after a power cut, though another namespace has a copy of its mount",
  { skip },
  async (test) => {
    const parent = mkdtempSync(path.join(tmpdir(), "quorate-disk-"));
    const disk = await makeDisk(parent, "n1", 32 * 2 ** 20);
    const other = spawn("unshare", ["--mount", "sh", "-c", "echo ready; read line"]);
    test.teardown(async () => {
      other.kill("SIGKILL");
      await disk.dispose();
      rmSync(parent, { recursive: true });
    });
    await once(other.stdout, "data");
    const file = path.join(disk.directory, "file");
    writeFileSync(file, "synced");
    await disk.sync();
    await disk.cutPower(async () => undefined);
    writeFileSync(file, ", and more", { flag: "a" });
    test.equal(readFileSync(file, "utf8"), "synced, and more");
  },
);
