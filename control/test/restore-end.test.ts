import t from "tap";
import { endsBefore } from "../src/backups/restore.ts";

t.test("an archive that ends before the segment that the restore has closed", async (t) => {
  const closed = "000000020000000100000000";
  t.ok(endsBefore("0000000200000000000000FF", closed));
  t.notOk(endsBefore(closed, closed));
  t.notOk(endsBefore("000000030000000100000001", closed));
  t.notOk(endsBefore(closed, undefined), "none was closed");
});
