/** The map as tables, in the database `postgres` of the fleet's own cluster. */

import { formats } from "@quorate/common";
import { type Tenant, tenantSchema } from "@quorate/config/fleet-map.ts";
import { quoteLiteral } from "@quorate/wire/quote.ts";

/** A reader that has missed more gets the whole map. */
const changesKept = 10_000;

/** The comment of the schema has the format of all its tables. Without one they have the first. */
const formatSql = `COALESCE(substring(obj_description(to_regnamespace('fleet'), 'pg_namespace') FROM '^format (\\d+)$')::int, 1)`;

/** One row for `checkFormat`. */
export const fleetFormatSql = `SELECT ${formatSql} AS format`;

/** May run again, after the format was checked. `reader`: the gateways' account, an SQL identifier. */
export const fleetTablesSql = (reader = "quorate_gateway"): string => `
CREATE SCHEMA IF NOT EXISTS fleet;
COMMENT ON SCHEMA fleet IS 'format ${formats.fleetTables.version}';
CREATE TABLE IF NOT EXISTS fleet.identity AS SELECT gen_random_uuid() AS id;
CREATE TABLE IF NOT EXISTS fleet.tenants (
  name text GENERATED ALWAYS AS (entry->>'name') STORED PRIMARY KEY,
  id text GENERATED ALWAYS AS (entry->>'id') STORED NOT NULL UNIQUE,
  entry jsonb NOT NULL);
CREATE TABLE IF NOT EXISTS fleet.databases (name text PRIMARY KEY, tenant text NOT NULL);
CREATE INDEX IF NOT EXISTS databases_tenant ON fleet.databases (tenant);
CREATE TABLE IF NOT EXISTS fleet.changes (
  number bigint PRIMARY KEY, stamp text NOT NULL UNIQUE DEFAULT gen_random_uuid(), tenants text[] NOT NULL);
INSERT INTO fleet.changes (number, tenants) SELECT 0, '{}' WHERE NOT EXISTS (SELECT FROM fleet.changes);

-- Writers take turns, so changes become visible in the order of their numbers.
CREATE OR REPLACE FUNCTION fleet.take_turn() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF TG_OP = 'TRUNCATE' THEN
    RAISE 'readers of the map would not notice TRUNCATE' USING HINT = 'Use DELETE.';
  END IF;
  PERFORM FROM fleet.identity FOR UPDATE;
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER take_turn BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON fleet.tenants
  EXECUTE FUNCTION fleet.take_turn();

CREATE OR REPLACE FUNCTION fleet.note_change() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
  newest bigint := (SELECT max(number) + 1 FROM fleet.changes);
BEGIN
  DELETE FROM fleet.databases WHERE tenant = OLD.name;
  INSERT INTO fleet.databases SELECT d->>'name', NEW.name FROM jsonb_array_elements(NEW.entry->'databases') d;
  INSERT INTO fleet.changes (number, tenants) VALUES (newest, array_remove(ARRAY[OLD.name, NEW.name], NULL));
  DELETE FROM fleet.changes WHERE number = newest - ${changesKept};
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER note_change AFTER INSERT OR UPDATE OR DELETE ON fleet.tenants
  FOR EACH ROW EXECUTE FUNCTION fleet.note_change();

-- STABLE: all its statements see one snapshot.
CREATE OR REPLACE FUNCTION fleet.changes_since(known text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
  since bigint := (SELECT number FROM fleet.changes WHERE stamp = known);
  listed json;
BEGIN
  IF since IS NULL THEN
    SELECT json_agg(json_build_array(name, entry)) INTO listed FROM fleet.tenants;
  ELSE
    SELECT json_agg(json_build_array(c.name, (SELECT entry FROM fleet.tenants t WHERE t.name = c.name))) INTO listed
    FROM (SELECT DISTINCT unnest(tenants) AS name FROM fleet.changes WHERE number > since) c;
  END IF;
  RETURN json_build_object('format', ${formats.fleetMap.version}, 'fleet', (SELECT id FROM fleet.identity), 'whole', since IS NULL,
    'stamp', (SELECT stamp FROM fleet.changes ORDER BY number DESC LIMIT 1), 'tenants', COALESCE(listed, '[]'));
END $$;
GRANT USAGE ON SCHEMA fleet TO ${reader};
GRANT SELECT ON fleet.identity, fleet.tenants, fleet.changes TO ${reader};`;

function checked(tenant: Tenant): Tenant {
  tenantSchema.parse(tenant);
  return tenant;
}

/**
 * Adds them, or changes those with the same id, which keep the fields of a newer release. Fails with 23505 if another
 * tenant has one of the names.
 */
export function putTenantsSql(tenants: readonly Tenant[]): string {
  const entries = quoteLiteral(JSON.stringify(tenants.map(checked)));
  return `INSERT INTO fleet.tenants (entry) SELECT jsonb_array_elements(${entries})
    ON CONFLICT (id) DO UPDATE SET entry = (tenants.entry - ARRAY[${Object.keys(tenantSchema.shape).map(quoteLiteral)}]) || excluded.entry`;
}

export const removeTenantSql = (name: string): string =>
  `DELETE FROM fleet.tenants WHERE name = ${quoteLiteral(name)}`;

/** One value: `MapChanges` as JSON. An unknown stamp gives the whole map. */
export const changesSinceSql = (stamp: string): string =>
  `SELECT fleet.changes_since(${quoteLiteral(stamp)})`;
