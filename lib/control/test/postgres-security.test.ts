import { defaultMajor } from "@quorate/config/majors.ts";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { test } from "tap";
import { securityNotes, securityWarning, securityWarnings } from "../src/status/postgres-security.ts";
import { judgeSecurity } from "../src/upgrades/major/check.ts";

test("which releases lack security fixes", async (t) => {
  for (const version of ["18.6", "18.0", "18rc1", "18.6 (Debian 18.6-1)", "17.11", "17.2"]) {
    t.match(securityWarning(version), `PostgreSQL ${version.split(" ")[0]} lacks the security fixes`);
  }
  for (const version of ["18.7", "18.10", "17.12", "17.100", "19.0", "19beta1", ""]) {
    t.equal(securityWarning(version), undefined, version);
  }
  t.equal(securityWarnings(["18.6", null, "18.7", "18.6"]).length, 1);
  t.same(securityNotes(["18.6"]), [
    "PostgreSQL 18.6 lacks the security fixes of 12 November 2026 (docs/install.md#a-new-minor).",
  ]);
});

test("the warning says what is at risk, and names the pinned release that new clusters take", async (t) => {
  const safe = pinnedReleases.findLast(({ version }) => securityWarning(version) === undefined);
  t.equal(defaultMajor, safe?.major);
  t.match(securityWarning("18.6"), /50 CVEs.* run code as the server's system user/);
  t.match(securityWarning("18.6"), `PostgreSQL ${safe?.version} has the fixes`);
  t.match(securityWarning("17.11"), /run code .* Move to 17\.12 [^-]*-new-minor\)\.$/);
});

test("a major upgrade warns, and says if it loses fixes", async (t) => {
  t.match(judgeSecurity("17.12", ["18.6", "18.6"]), [
    { level: "warns", text: /18\.6 lacks/, mend: [/17\.12/] },
  ]);
  t.same(judgeSecurity("17.11", ["18.6"])[0]?.mend, []);
  t.same(judgeSecurity("17.12", ["18.7"]), []);
});
