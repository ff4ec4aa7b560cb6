import { historyFileName } from "@quorate/backup/wal-archive.ts";
import t from "tap";
import { oldHistories } from "../../src/sleep/old-histories.ts";

t.test("history files go only well before the oldest WAL, and not before they are archived", async (t) => {
  const files = Array.from({ length: 20 }, (_, at) => historyFileName(at + 2));
  const names = ["000000150000000000000009", "0000000C0000000000000008", ...files];
  t.same(oldHistories(names), ["00000002.history", "00000003.history"]);
  t.same(oldHistories([...names, "00000002.history.ready"]), ["00000003.history"]);
  t.same(oldHistories([...names, "000000050000000000000001"]), []);
  t.same(oldHistories(files), []);
});
