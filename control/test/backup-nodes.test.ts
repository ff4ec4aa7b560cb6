/** Which node an operator's backup copies. */
import t from "tap";
import { backupNodes } from "../src/backups/backup-nodes.ts";
import type { ClusterPicture } from "../src/status/cluster-status.ts";

const pictureWith = (badPages: string[], alarms: string[] = []) =>
  ({
    leader: "n1",
    term: 1,
    nodes: ["n1", "n2", "n3"].map((id) => ({
      id,
      streaming: id !== "n1",
      pages: { bad: badPages.includes(id) ? [{}] : [] },
    })),
    backup: { alarms: alarms.map((node) => ({ code: "backup_damaged", node })) },
  }) as unknown as ClusterPicture;

t.test("a node with damaged pages comes last, whoever has found them", async (t) => {
  const follower = (picture: ClusterPicture) => backupNodes(picture, false).follower;
  t.equal(follower(pictureWith([])), "n2");
  t.equal(follower(pictureWith([], ["n2"])), "n3", "a backup");
  t.equal(follower(pictureWith(["n2"])), "n3", "a query");
  t.equal(follower(pictureWith(["n2"], ["n3"])), undefined, "only the leader is sound");
  t.equal(follower(pictureWith(["n1", "n2", "n3"])), "n2", "none is sound");
});
