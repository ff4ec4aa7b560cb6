import t from "tap";
import { bucketAccess } from "../src/buckets.ts";
import { BucketTrial } from "../src/shell/bucket-trial.ts";

const accessWith = (key: string, more = {}) =>
  bucketAccess(
    "s3://b/p",
    { AWS_ACCESS_KEY_ID: `${key}\n`, AWS_SECRET_ACCESS_KEY: "s", ...more },
    "shop",
    "k",
  );

t.test("the leader gets what a pod would have, and no file of the operator's", async (t) => {
  t.match(accessWith("id", { "ca.crt": "PEM", AWS_CA_BUNDLE: "/nonexistent" }), {
    settings: { stanza: "shop", repository: { bucket: "b", path: "/p", caFile: "s3-ca.pem" } },
    secrets: { s3Key: /^id$/, cipherKey: "k", s3Authority: "PEM" },
  });
});

t.test("a bucket counts only after its trial, and a failed one is tried again later", async (t) => {
  let [ended, asked] = [Promise.withResolvers<void>(), 0];
  let failure: Error | undefined = new Error("wrong key");
  const trial = new BucketTrial(
    async () => {
      asked++;
      return failure && Promise.reject(failure);
    },
    () => ended.resolve(),
  );
  const tried = async (key: string, nowMs?: number) => {
    ended = Promise.withResolvers();
    t.ok(trial.whyNot(accessWith(key), nowMs), "not while it is tried");
    await ended.promise;
    return trial.whyNot(accessWith(key));
  };
  t.same([await tried("a"), asked], ["backup: wrong key", 1]);
  failure = undefined;
  t.same([await tried("a", Number.POSITIVE_INFINITY), asked], [undefined, 2]);
});
