ALTER TABLE quorate.materialized ADD database name NOT NULL DEFAULT current_database();

ALTER FUNCTION quorate.plan_materialized RESET TimeZone SET DateStyle = ISO;
