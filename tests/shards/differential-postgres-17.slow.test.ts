// needs: postgres, other-majors
/** The same test on PostgreSQL 17. */
process.env["QUORATE_POSTGRES_VERSION"] = "17";
await import("./differential.test.ts");
