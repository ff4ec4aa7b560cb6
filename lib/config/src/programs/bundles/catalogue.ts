/** The extensions that can be added by name, with their pinned sources (docs/extensions.md). */

/** Replaces a text that must occur in the file. */
export type Edit = { readonly file: string; readonly from: string; readonly to: string };

export type CatalogueRelease = {
  readonly version: string;
  /** The major versions of PostgreSQL that it is for. Default: all. */
  readonly majors?: readonly number[];
  /** Of the tarball, wherever that comes from. It is the one in Debian's signed list of sources. */
  readonly sha256: string;
  /** The tarball's path below `pool/main/` in a Debian archive. QUORATE_SOURCE_DIR may have it under any name. */
  readonly debian: string;
  /** Where upstream publishes the same file. */
  readonly upstream?: string;
  /** By major version: what must be changed so that it compiles. */
  readonly edits?: Readonly<Record<number, readonly Edit[]>>;
};

export type CatalogueEntry = {
  readonly name: string;
  /** Other names that people use, such as those of the SQL extension and of Debian's package. */
  readonly aliases: readonly string[];
  readonly description: string;
  /** The SQL extensions that it has. The first is the main one. */
  readonly extensions: readonly string[];
  /** The package, the image and the archive include the small ones, which need no further system libraries. */
  readonly small: boolean;
  readonly preload: readonly string[];
  readonly settings: Readonly<Record<string, string>>;
  /** The SQL that creates it, if the role "app" should run that instead of a superuser. */
  readonly createAsApp?: string;
  /** What doesn't work in a sharded database. An operator who adds it to such a cluster is told. */
  readonly limitWithShards?: string;
  /** The best first. A later one is used only if no earlier one can be had. None may have a known security fault. */
  readonly releases: readonly CatalogueRelease[];
  /** For a source that has a `configure` script: its options, and the Debian packages that the build needs. */
  readonly configure?: { readonly options: readonly string[]; readonly packages: readonly string[] };
};

const github = (repository: string, tag: string): string =>
  `https://github.com/${repository}/archive/refs/tags/${tag}.tar.gz`;

/** PostgreSQL's default of 8 is used up by Quorate's own workers and by parallel queries. */
const moreWorkers = { max_worker_processes: "24" };

export const catalogue: readonly CatalogueEntry[] = [
  {
    name: "pgvector",
    aliases: ["vector"],
    description: "vector similarity search",
    extensions: ["vector"],
    small: true,
    preload: [],
    settings: {},
    releases: [
      {
        version: "0.8.7",
        sha256: "b028949dce65a39818cf2bccd64c0a2abc68262a2079f598b161de9c82c9510e",
        debian: "p/pgvector/pgvector_0.8.7.orig.tar.gz",
        upstream: github("pgvector/pgvector", "v0.8.7"),
      },
    ],
  },
  {
    name: "postgis",
    aliases: ["postgis-3"],
    description: "geographic types, functions and indexes",
    extensions: ["postgis", "postgis_topology"],
    small: false,
    preload: [],
    settings: {},
    releases: [
      {
        version: "3.6.4",
        // Debian has removed some files from upstream's tarball, so upstream doesn't have this one.
        sha256: "fb68cdc54bae26fc0618a75d0f45f0cb05f7dddadf8ef7a15290b8066c9485a6",
        debian: "p/postgis/postgis_3.6.4+dfsg.orig.tar.xz",
      },
    ],
    configure: {
      options: ["--without-raster", "--without-sfcgal", "--without-address-standardizer", "--without-tiger"],
      packages: [
        "g++",
        "libgeos-dev",
        "libjson-c-dev",
        "libproj-dev",
        "libprotobuf-c-dev",
        "libxml2-dev",
        "perl",
        "pkg-config",
        "protobuf-c-compiler",
        "xz-utils",
      ],
    },
  },
  {
    name: "pg_cron",
    aliases: ["cron"],
    description: "runs SQL on a schedule",
    extensions: ["pg_cron"],
    small: true,
    preload: ["pg_cron"],
    // Without background workers a job logs in over TCP, for which it has no password.
    settings: { "cron.database_name": "app", "cron.use_background_workers": "on", ...moreWorkers },
    limitWithShards: "a job of pg_cron fails if it uses a sharded table or changes the schema",
    releases: [
      {
        version: "1.6.8",
        sha256: "60b2f2e3d0925233ba940d2bb5a32cc62140a47e236a9725d5ce7bff836c988d",
        debian: "p/pg-cron/pg-cron_1.6.8.orig.tar.gz",
        upstream: github("citusdata/pg_cron", "v1.6.8"),
      },
      {
        version: "1.6.5",
        sha256: "0118080f995fec67e25e58d44c66953e7b2bf5a47bb0602fd2ad147ea646d808",
        debian: "p/pg-cron/pg-cron_1.6.5.orig.tar.gz",
        upstream: github("citusdata/pg_cron", "v1.6.5"),
        edits: {
          18: [{ file: "src/pg_cron.c", from: "isTopLevel, true, receiver", to: "isTopLevel, receiver" }],
        },
      },
    ],
  },
  {
    name: "pg_partman",
    aliases: ["partman"],
    description: "creates and drops partitions by time or by number",
    extensions: ["pg_partman"],
    small: true,
    preload: ["pg_partman_bgw"],
    // Upstream advises against a superuser, and new partitions belong to the worker's role.
    settings: { "pg_partman_bgw.dbname": "app", "pg_partman_bgw.role": "app", ...moreWorkers },
    createAsApp: "CREATE SCHEMA partman; CREATE EXTENSION pg_partman SCHEMA partman",
    limitWithShards:
      "pg_partman's background worker can't create partitions, so run partman.run_maintenance() regularly through a gateway",
    releases: [
      {
        version: "5.5.0",
        sha256: "c68287705dcb17aaaecfcb50e5057392eb91d150f9719d02d3a38e23437778a3",
        debian: "p/pg-partman/pg-partman_5.5.0.orig.tar.gz",
      },
    ],
  },
  {
    name: "pgaudit",
    aliases: [],
    description: "writes an audit log",
    extensions: ["pgaudit"],
    small: true,
    preload: ["pgaudit"],
    settings: { "pgaudit.log": "ddl,role" },
    releases: [
      {
        version: "18.0",
        majors: [18],
        sha256: "988e8afeda320ebe0a3e632ef6b6bce5d3a08346c2e100a173a585c9521d1fa5",
        debian: "p/pgaudit-18/pgaudit-18_18.0.orig.tar.gz",
        upstream: github("pgaudit/pgaudit", "18.0"),
      },
      {
        version: "17.1",
        majors: [17],
        sha256: "9c5f37504d393486cc75d2ced83f75f5899be64fa85f689d6babb833b4361e6c",
        debian: "p/pgaudit-17/pgaudit-17_17.1.orig.tar.gz",
        upstream: github("pgaudit/pgaudit", "17.1"),
      },
    ],
  },
  {
    name: "pg_repack",
    aliases: ["repack"],
    description: "removes bloat from tables and indexes while they are in use",
    extensions: ["pg_repack"],
    small: true,
    preload: [],
    settings: {},
    limitWithShards: "pg_repack is refused",
    releases: [
      {
        version: "1.5.3",
        sha256: "9439892c0b7c7575677f61133e5692f3e8cfd5c6688c5db4fb202320c668c745",
        debian: "p/pg-repack/pg-repack_1.5.3.orig.tar.gz",
        upstream: github("reorg/pg_repack", "ver_1.5.3"),
      },
      {
        version: "1.5.2",
        sha256: "4516cad42251ed3ad53ff619733004db47d5755acac83f75924cd94d1c4fb681",
        debian: "p/pg-repack/pg-repack_1.5.2.orig.tar.gz",
        upstream: github("reorg/pg_repack", "ver_1.5.2"),
      },
    ],
  },
  {
    name: "hypopg",
    aliases: [],
    description: "hypothetical indexes for EXPLAIN",
    extensions: ["hypopg"],
    small: true,
    preload: [],
    settings: {},
    releases: [
      {
        version: "1.4.4",
        sha256: "1c66d264e9d716b06f236192c45307819ee1a462884f06c254330f654062a073",
        debian: "h/hypopg/hypopg_1.4.4.orig.tar.gz",
        upstream: github("HypoPG/hypopg", "1.4.4"),
      },
      {
        version: "1.4.2",
        sha256: "30596ca3d71b33af53326cdf27ed9fc794dc6db33864c531fde1e48c1bf7de7d",
        debian: "h/hypopg/hypopg_1.4.2.orig.tar.gz",
        upstream: github("HypoPG/hypopg", "1.4.2"),
      },
    ],
  },
  {
    name: "wal2json",
    aliases: [],
    description: "an output plugin that decodes changes as JSON",
    extensions: [],
    small: true,
    preload: [],
    settings: { output_plugin_libraries: "pgoutput,test_decoding,wal2json" },
    releases: [
      {
        version: "2.7",
        sha256: "d76cab919a440c343cb82f594c38f36d2801dd213f7659412ab18216646e8817",
        debian: "w/wal2json/wal2json_2.7.orig.tar.gz",
        upstream: github("eulerto/wal2json", "wal2json_2_7"),
      },
      {
        version: "2.6",
        sha256: "18b4bdec28c74a8fc98a11c72de38378a760327ef8e5e42e975b0029eb96ba0d",
        debian: "w/wal2json/wal2json_2.6.orig.tar.gz",
        upstream: github("eulerto/wal2json", "wal2json_2_6"),
      },
    ],
  },
];

/** Finds an entry by its name, an alias, or one of its SQL extensions. Case doesn't matter, and "-" is like "_". */
export function findInCatalogue(name: string): CatalogueEntry | undefined {
  const normal = (text: string): string => text.toLowerCase().replaceAll("-", "_");
  return catalogue.find((entry) =>
    [entry.name, ...entry.aliases, ...entry.extensions].some((each) => normal(each) === normal(name)),
  );
}

export const releasesFor = (entry: CatalogueEntry, major: number): CatalogueRelease[] =>
  entry.releases.filter(({ majors }) => majors?.includes(major) ?? true);
