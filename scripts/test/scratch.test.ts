import { test } from "tap";
import { suits } from "../lib/scratch.ts";

test("tests keep their files in memory only where there is room, and where scripts may run", async (t) => {
  const mounted = (options: string): string =>
    `/dev/vda / ext4 rw 0 0\ntmpfs /dev/shm tmpfs ${options} 0 0\n`;
  t.ok(suits(mounted("rw,nosuid"), 2 ** 34));
  t.notOk(suits(mounted("rw,nosuid"), 2 ** 33));
  t.notOk(suits(mounted("rw,noexec"), 2 ** 34));
  t.notOk(suits("/dev/vda / ext4 rw 0 0\n", 2 ** 34));
});
