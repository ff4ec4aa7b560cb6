/** What blocks an import, what one should know about it, and how each is fixed. Pure. */

import { isDeepStrictEqual } from "node:util";
import type { Finding, ImportSpec } from "@quorate/config/import-spec.ts";
import pg from "pg";
import { listed } from "./catalog.ts";
import type { Locale, OldFacts, OurFacts, Version } from "./facts.ts";
import { about, blocks, type Maybe, warns } from "./finding.ts";
import { ofFleet } from "./fleet-findings.ts";
import { judgeOtherSettings } from "./other-settings.ts";
import {
  hasScram,
  heirOfPostgres,
  isUsedFromServer,
  membershipSql,
  type Owner,
  ownersHere,
  planRoles,
  postgresOwns,
  settingSql,
} from "./role-plan.ts";
import { forUpgrade } from "./upgrade-findings.ts";

const oldestMajor = 14;
/** The stream, and the snapshot of a copy or a comparison. One more walsender says which server it is. */
const neededSlots = 2;
const neededSenders = 3;
const orLeaveOut = "Or leave out what is the provider's, with --exclude-schema or --exclude-table.";
const restart = "and restart";
const quoted = pg.escapeIdentifier;

/** Nothing else is read from a server of another version. */
export function judgeVersion(old: Version, ours: Version): Finding | undefined {
  if (old.major < oldestMajor) {
    const text = `It is PostgreSQL ${old.text}, and an import needs ${oldestMajor} or later.`;
    return blocks("version", text, "Upgrade it first, or use pg_dump.");
  }
  return old.major > ours.major
    ? blocks(
        "version",
        `It is PostgreSQL ${old.text}, which is later than this cluster's ${ours.text}.`,
        `Import it into a cluster that was made with --major ${old.major}.`,
      )
    : undefined;
}

function ofServer(old: OldFacts): Maybe[] {
  const set = (name: string, value: string | number, remark: string): string =>
    old.mayAlterSystem
      ? `ALTER SYSTEM SET ${name} = ${value}; ${remark === restart ? "" : "SELECT pg_reload_conf(); "}-- ${remark}`
      : `Set ${name} = ${value} in the provider's parameters, or in postgresql.conf, ${remark}.`;
  const raise = (name: string, has: number, free: number, needed: number): Maybe =>
    free < needed &&
    blocks(
      name,
      `${name} leaves ${free} free, and an import needs ${needed}.`,
      set(name, has - free + needed, restart),
    );
  const keep = set("max_slot_wal_keep_size", "'50GB'", "or what its disk can spare");
  return [
    old.isStandby && blocks("standby", "It is a standby.", "Name the primary in the URL."),
    old.walLevel !== "logical" &&
      blocks(
        "wal_level",
        `Its wal_level is ${old.walLevel}, so its changes can't be followed.`,
        set("wal_level", "logical", restart),
        "On RDS and Aurora set rds.logical_replication = 1, on Cloud SQL cloudsql.logical_decoding = on.",
      ),
    raise("max_replication_slots", old.slots, old.freeSlots, neededSlots),
    raise("max_wal_senders", old.senders, old.freeSenders, neededSenders),
    old.slotKeepMb < 0 &&
      warns(
        "wal_unbounded",
        "It keeps WAL for the import without a limit. If the import stalls, its disk fills.",
        keep,
      ),
    old.slotKeepMb >= 0 &&
      old.slotKeepMb < 4096 &&
      warns(
        "wal_short",
        `It keeps ${old.slotKeepMb} MB of WAL for the import. Beyond that the copy begins again.`,
        keep,
      ),
    about(
      blocks,
      "prepared",
      old.lists.prepared,
      "No slot can be made while these prepared transactions stay open",
      (gid) => `ROLLBACK PREPARED ${gid}; -- or COMMIT PREPARED`,
    ),
    about(
      blocks,
      "other_import",
      old.lists.imports,
      "Another import uses this database, or has closed it",
      (schema) => `DROP SCHEMA ${schema} CASCADE; -- only if that import has ended`,
    ),
  ];
}

function ofRights(old: OldFacts, { source, oneWay }: ImportSpec): Maybe[] {
  const { lists } = old;
  const user = quoted(source.user);
  const isSuperuser = (name: string): boolean =>
    old.roles.some((role) => role.name === name && role.isSuperuser);
  const isRds = old.roles.some(({ name }) => name === "rds_replication");
  return [
    old.replicationProblem !== null &&
      blocks(
        "replication",
        `${source.user} gets no replication connection: ${old.replicationProblem}`,
        isRds ? `GRANT rds_replication TO ${user};` : `ALTER ROLE ${user} REPLICATION;`,
      ),
    about(
      blocks,
      "functions",
      old.deniedFunctions,
      `${source.user} may not call these functions`,
      (name) => `GRANT EXECUTE ON FUNCTION ${name} TO ${user};`,
    ),
    !old.mayCreate &&
      blocks(
        "create",
        `${source.user} may not make a publication and a schema.`,
        `GRANT CREATE ON DATABASE ${quoted(source.database)} TO ${user};`,
      ),
    about(
      blocks,
      "owners",
      lists.foreignOwners,
      `Only owners can publish and close tables, and ${source.user} lacks the rights of`,
      [...lists.foreignOwners.map((owner) => `GRANT ${owner} TO ${user};`), orLeaveOut],
    ),
    about(blocks, "schemas", lists.closedSchemas, `${source.user} may not use these schemas`, [
      ...lists.closedSchemas.map((schema) => `GRANT USAGE ON SCHEMA ${schema} TO ${user};`),
      orLeaveOut,
    ]),
    about(
      blocks,
      "revoked",
      lists.revoked,
      "The import works with the rights of owners, and needs these grants",
      (grant) => `GRANT ${grant};`,
    ),
    about(
      blocks,
      "row_security",
      lists.forcedRowSecurity,
      `Row security would hide rows from ${source.user} in`,
      [
        `ALTER ROLE ${user} BYPASSRLS;`,
        "If your provider forbids that, run ALTER TABLE … NO FORCE ROW LEVEL SECURITY until the import is complete.",
      ],
    ),
    !(oneWay || old.maySetReplicaRole) &&
      blocks(
        "way_back",
        `${source.user} may not set session_replication_role, so the old server can't be kept up to date after the switch.`,
        ...(old.version.major >= 15 ? [`GRANT SET ON PARAMETER session_replication_role TO ${user};`] : []),
        ...(isRds ? [`On RDS and Aurora, members of rds_superuser may.`] : []),
        "Or do without the way back: --one-way.",
      ),
    isSuperuser(source.user) &&
      about(
        warns,
        "superuser",
        old.owners.filter(({ name, isActive }) => isActive && !isSuperuser(name)).map(({ name }) => name),
        `${source.user} is a superuser, and will run the checks and index expressions of tables there. So these owners could become superusers there`,
        ["If you don't trust them, import as a role that is no superuser."],
      ),
  ];
}

function ofContents({ lists, unmatched }: OldFacts, { target }: OurFacts): Maybe[] {
  return [
    about(blocks, "unmatched", unmatched, "The old server has nothing of these names", [
      "Write names as the catalog has them, without double quotes.",
    ]),
    about(blocks, "dependants", lists.dependants, "What is imported needs what is left out", [
      "Leave out those, too, or drop them. To keep a schema's functions and types, use --exclude-table 'SCHEMA.*'.",
    ]),
    about(warns, "left_out", lists.leftOut, "These stay on the old server"),
    about(warns, "partitions", lists.lonePartitions, "Tables arrive without the rows of these partitions"),
    about(
      warns,
      "dangling_keys",
      lists.danglingKeys,
      "These foreign keys are left out with the tables that they refer to",
    ),
    about(
      blocks,
      "security_labels",
      lists.securityLabels,
      "Security labels aren't imported, so what they protect would arrive unprotected. They are used by",
      [
        "Leave out the labelled objects, or remove the labels with SECURITY LABEL … IS NULL and set them again here.",
      ],
    ),
    about(
      blocks,
      "catalog_rights",
      lists.catalogRights.filter((name) => !target?.catalogRights.includes(name)),
      "Rights on pg_catalog aren't imported, so roles would get back what was revoked on",
      [
        "Create the empty database here first, and revoke the same rights in it. Or grant them again on the old server.",
      ],
    ),
    about(
      blocks,
      "identity",
      lists.keyless,
      "These tables have no key for replication. The import would make their UPDATEs and DELETEs fail",
      (table) => `ALTER TABLE ${table} REPLICA IDENTITY FULL; -- or add a primary key, which is faster`,
    ),
    about(blocks, "generated_key", lists.generatedKeys, "The key for replication has a generated column in", [
      "Give each a unique index on plain columns, and ALTER TABLE … REPLICA IDENTITY USING INDEX.",
    ]),
    about(
      blocks,
      "always",
      lists.firingOnReplicas.map((each) => each.replace(/ ENABLE (TRIGGER|RULE) /, ": ")),
      "These triggers or rules are enabled for replicas, so they would fire on both sides",
      lists.firingOnReplicas.map((each) => `ALTER TABLE ${each};`),
    ),
    about(
      blocks,
      "subscriptions",
      lists.subscriptions,
      "Subscriptions aren't imported, and no switch can keep them from writing",
      (name) => `ALTER SUBSCRIPTION ${name} DISABLE;`,
    ),
    lists.largeObjects.length > 0 &&
      blocks(
        "large_objects",
        "It has large objects, whose changes PostgreSQL doesn't publish.",
        "Move them into bytea columns with lo_get(), and remove them with lo_unlink().",
      ),
    about(
      blocks,
      "our_schema",
      lists.inOurSchema,
      "The schema quorate is this cluster's own, so these would arrive empty",
      ["Move them into another schema."],
    ),
    about(blocks, "c_functions", lists.cFunctions, "These functions in C belong to no extension", [
      "Drop them, or make an extension of them and install it on every node.",
    ]),
    about(
      warns,
      "unlogged",
      lists.unlogged,
      "Unlogged tables are copied in the pause of a switch, if they are small. Here a change of the leader empties them",
      (table) => `ALTER TABLE ${table} SET LOGGED;`,
    ),
    about(
      warns,
      "extension_tables",
      lists.extensionTables,
      "Rows that were added to tables of extensions aren't copied. A switch is refused until you have copied them",
    ),
    about(
      warns,
      "foreign_tables",
      lists.foreignTables,
      "Foreign tables arrive as definitions. Check their user mappings",
    ),
    about(
      warns,
      "materialized_views",
      lists.materializedViews,
      "Materialized views are computed again, so they may be fresher than on the old server",
    ),
    about(
      warns,
      "tablespaces",
      lists.inTablespaces,
      "Tablespaces aren't imported. These go to the default one",
    ),
    about(
      warns,
      "event_triggers",
      lists.eventTriggers,
      "Event triggers aren't imported. Make them after the import",
    ),
    about(warns, "publications", lists.publications, "Publications and their slots aren't imported"),
    about(
      warns,
      "publications_of_all",
      lists.publicationsOfAll,
      "The import's own tables will appear in these publications, and stop subscribers that lack them",
    ),
  ];
}

const shown = ({ encoding, provider, locale, collate }: Locale): string =>
  `${encoding}, ${provider} ${locale ?? collate}`;

/** The command line knows the catalogue, and adds the command for each of them. */
function lackingExtensions(extensions: readonly string[]): Maybe {
  const finding = about(blocks, "extensions", extensions, "This cluster lacks the extensions", [
    "Add them to the cluster (docs/extensions.md), or leave them out with --exclude-extension.",
  ]);
  return finding && { ...finding, extensions: [...extensions] };
}

function ofTarget(old: OldFacts, ours: OurFacts, { database }: ImportSpec): Maybe[] {
  const { target } = ours;
  const missing = (needed: readonly string[], has: readonly string[]) =>
    needed.filter((name) => !has.includes(name));
  const another = "Choose another name with --database.";
  const isOwn = /^(postgres|template[01])$/.test(database);
  const isEmpty = !isOwn && target !== null && target.objects.length === 0 && !target.isShard;
  const needed = target === null ? [old.locale.collate, old.locale.ctype] : [];
  return [
    ours.isSharded &&
      warns(
        "unsharded",
        "The database arrives at home, without shards. Spread it when the import is complete.",
        `quorate database shard ${database}`,
      ),
    target?.isShard === true &&
      blocks("target", `The database ${database} exists here, and is sharded.`, another),
    isOwn && blocks("target", `The database ${database} is this cluster's own.`, another),
    !isOwn &&
      about(blocks, "target", target?.objects ?? [], `The database ${database} exists here, and has`, [
        another,
      ]),
    isEmpty &&
      warns("target_exists", `The empty database ${database} gets the old one's owner, rights and settings.`),
    isEmpty &&
      !isDeepStrictEqual(target.locale, old.locale) &&
      warns(
        "target_locale",
        `${database} has ${shown(target.locale)} here and ${shown(old.locale)} there, so text may sort differently.`,
        another,
      ),
    old.locale.encoding === "SQL_ASCII" &&
      warns("encoding", "Its encoding is SQL_ASCII. The copy stops at a text that isn't valid UTF-8."),
    lackingExtensions(missing(old.lists.extensions, ours.extensions)),
    about(
      blocks,
      "locales",
      ours.missingLocales.filter((name) => [...needed, ...old.lists.collationLocales].includes(name)),
      "The leader's machine lacks the locales",
      [
        "Make them on every node (locale-gen), and run: quorate cluster restart",
        ...(target === null
          ? [`Or accept this cluster's sort order: quorate database create ${database}`]
          : []),
      ],
    ),
    about(
      blocks,
      "collations",
      missing(old.lists.collations, ours.collations),
      "This cluster lacks the collations",
      [
        "Make their locales on every node (locale-gen), and run here, in template0 or in the empty database:",
        "SELECT pg_import_system_collations('pg_catalog');",
      ],
    ),
  ];
}

function ofSettings(old: OldFacts, ours: OurFacts, spec: ImportSpec): Maybe[] {
  const { database, source } = spec;
  const { hidden } = old.resultSettings;
  const resets = old.settings
    .filter(({ role, name }) => role === source.user && hidden.includes(name.toLowerCase()))
    .map(({ inDatabase, name }) => {
      const where = inDatabase ? ` IN DATABASE ${quoted(source.database)}` : "";
      return `ALTER ROLE ${quoted(source.user)}${where} RESET ${name};`;
    });
  const refused = ours.settings.refused.filter(({ isReplaced }) => !isReplaced);
  return [
    about(
      blocks,
      "setting_values",
      refused.map(({ name, value }) => `${name} = ${value}`),
      "These settings change results, and this cluster doesn't take their values",
      [
        "Install the locale or time zone on every node, and run: quorate cluster restart",
        `Or choose other values: make the database here with "quorate database create ${database}", and ALTER DATABASE … SET them.`,
      ],
    ),
    about(
      hidden.some((name) => isUsedFromServer(old, name)) ? blocks : warns,
      "settings_hidden",
      hidden,
      `${source.user} or its connection has its own values of settings that change results, so the server's can't be read`,
      [
        ...resets,
        `${resets.length > 0 ? "Or import" : "Import"} as another role, or give the database the server's values with ALTER DATABASE … SET.`,
      ],
    ),
    ...judgeOtherSettings(old.otherSettings, ours.leftSettings, ours.settings, spec),
  ];
}

/** Their views and functions would run with those rights. `owners`: by their names here. */
export const judgeOwners = (owners: readonly string[], mighty: readonly string[]): Maybe =>
  about(
    blocks,
    "mighty_owners",
    owners.filter((name) => mighty.includes(name)),
    "These owners exist here, with rights that reach beyond the database",
    ["Give their objects to other roles on the old server, or rename them on one side."],
  );

/** In an upgrade mighty roles keep their objects. The builder has their rights, and calls the code of `codeOwners`. */
export function judgeMixedOwners(
  owners: readonly Owner[],
  codeOwners: readonly string[],
  mighty: readonly string[],
): Maybe {
  const isMighty = (name: string): boolean => name !== "pg_database_owner" && mighty.includes(name);
  const gaining = codeOwners.filter((name) => !isMighty(name));
  return (
    gaining.length > 0 &&
    about(
      blocks,
      "mighty_owners",
      owners.map(({ name }) => name).filter(isMighty),
      `Functions or domains of ${listed(gaining)} could run with the rights of these owners, which reach beyond the database`,
      ["Give the database and its objects to ordinary roles until the upgrade ends: ALTER … OWNER TO."],
    )
  );
}

function ofRoles(old: OldFacts, ours: OurFacts, { database }: ImportSpec): Maybe[] {
  const plan = planRoles(old, ours.roles, database);
  const users = plan.made.filter(({ logsIn }) => logsIn);
  const names = (roles: readonly { name: string }[]): string[] => roles.map(({ name }) => name);
  const setPassword = (name: string): string => `quorate role password ${name} --password-file FILE`;
  const heir = heirOfPostgres(database);
  return [
    judgeOwners(ownersHere(old.owners, database), ours.roles.mighty),
    postgresOwns(old) &&
      warns(
        "postgres",
        `postgres is this cluster's own role. The old one is called ${heir} here, and keeps what it owns.`,
      ),
    about(
      warns,
      "roles_exist",
      plan.existing,
      "These roles exist here. They keep their passwords, and get the old ones' objects",
    ),
    about(
      warns,
      "passwords_hidden",
      names(users.filter(({ verifier }) => verifier === undefined)),
      "The server hides passwords. Set them here before the switch",
      setPassword,
    ),
    about(
      warns,
      "passwords_md5",
      names(users.filter((role) => typeof role.verifier === "string" && !hasScram(role))),
      "This cluster accepts no md5 passwords. Set them here before the switch",
      setPassword,
    ),
    about(
      warns,
      "privileged",
      names(users.filter(({ isSuperuser, replicates }) => isSuperuser || replicates)),
      "These roles arrive without SUPERUSER and REPLICATION",
    ),
    about(
      warns,
      "memberships",
      plan.withheldMemberships.map(({ member, group }) => `${member} in ${group}`),
      "These memberships would reach beyond the database, and aren't imported",
      plan.withheldMemberships.map((each) => `${membershipSql(each)}; -- here, if you want it`),
    ),
    about(
      warns,
      "settings",
      plan.withheldSettings.map(({ role, name }) => `${name} of ${role ?? "the database"}`),
      "These settings aren't imported",
      plan.withheldSettings.map((each) => `${settingSql(each, database)}; -- here, if you want it`),
    ),
  ];
}

/** What blocks comes first. */
export function judge(old: OldFacts, ours: OurFacts, spec: ImportSpec): Finding[] {
  const ofOld = [
    ...ofServer(old),
    ...ofRights(old, spec),
    ...ofContents(old, ours),
    ...(spec.inFleet ? ofFleet(old.lists) : []),
  ];
  const isUpgrade = spec.upgradeOf !== undefined;
  const ofBoth = isUpgrade
    ? [judgeMixedOwners(old.owners, old.lists.codeOwners, ours.roles.mighty)]
    : [...ofTarget(old, ours, spec), ...ofSettings(old, ours, spec), ...ofRoles(old, ours, spec)];
  return [...ofOld, ...ofBoth]
    .filter((each) => each !== false)
    .flatMap((each) => (isUpgrade ? forUpgrade(each) : each))
    .sort((a, b) => a.level.localeCompare(b.level));
}
