import { certify, newAuthority, newKey } from "@quorate/common";
import t from "tap";
import { certificateWarning, checkedCertificate, whyNotForNames } from "../src/public-certificate.ts";

const [company, key, dayMs] = [await newAuthority("company"), newKey(), 86_400_000];
const hosts = ["*.example.com", "10.0.5.1"];
const cert = await certify({ name: "db", unit: "node", hosts, days: 30 }, key, company);

t.test("only a valid certificate with its own key is taken", async (t) => {
  const both = `${key}\n${cert}`.replaceAll("\n", "\r\n");
  t.match(checkedCertificate({ cert: both, key: both }, Date.now()), {
    cert: /^-----BEGIN CERTIFICATE[^\r]*END CERTIFICATE-----\n$/,
    key: /^-----BEGIN PRIVATE KEY[^\r]*END PRIVATE KEY-----\n$/,
  });
  t.match(checkedCertificate({ cert, key: newKey() }, Date.now()), /key doesn't belong/);
  t.match(checkedCertificate({ cert, key: cert }, Date.now()), /no private key/);
  t.match(checkedCertificate({ cert: key, key }, Date.now()), /no certificate/);
  t.match(checkedCertificate({ cert, key }, Date.now() + 31 * dayMs), /valid only from/);
});

t.test("it must cover the public names, and its end is announced", async (t) => {
  t.equal(whyNotForNames(cert, ["db.example.com", ...hosts]), undefined);
  t.match(whyNotForNames(cert, ["a.b.example.com", "10.0.5.2"]), /a.b.example.com, 10.0.5.2$/);
  t.equal(certificateWarning(cert, hosts, Date.now()), undefined);
  t.match(certificateWarning(cert, hosts, Date.now() + 10 * dayMs), /expires on/);
  t.match(certificateWarning(cert, hosts, Date.now() + 31 * dayMs), /has expired/);
});
