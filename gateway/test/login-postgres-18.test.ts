// needs: postgres, other-majors
/** The same test on PostgreSQL 18. */
process.env["QUORATE_POSTGRES_VERSION"] = "18";
await import("./login.test.ts");
