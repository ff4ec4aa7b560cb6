/** The form in which PostgreSQL stores a password. */
import { createHash, createHmac, pbkdf2Sync } from "node:crypto";
import t from "tap";
import { scramVerifier } from "../src/scram.ts";

t.test("a SCRAM verifier is what Postgres would have stored", async (t) => {
  const salt = Buffer.alloc(16, 7);
  const verifier = scramVerifier("secret", salt);
  const [head, keys] = [
    verifier.slice(0, verifier.lastIndexOf("$")),
    verifier.slice(verifier.lastIndexOf("$") + 1),
  ];
  t.equal(head, `SCRAM-SHA-256$4096:${salt.toString("base64")}`);
  const salted = pbkdf2Sync("secret", salt, 4096, 32, "sha256");
  const key = (name: string): Buffer => createHmac("sha256", salted).update(name).digest();
  t.equal(
    keys,
    `${createHash("sha256").update(key("Client Key")).digest("base64")}:${key("Server Key").toString("base64")}`,
  );
  t.equal(scramVerifier("u\u0308m\u00adlaut", salt), scramVerifier("ümlaut", salt), "SASLprep");
  t.throws(() => scramVerifier("two\nlines"), RangeError);
  t.throws(() => scramVerifier(""), RangeError);
});
