/** Errors of the shared library. */
import { defineErrors } from "./errors.ts";

export const commonErrors = defineErrors({
  assertion_failed: {
    means: "The program found a mistake in itself and stopped the operation.",
    todo: "Report it together with the log. You may restart the component.",
  },
  bad_bundle_source: {
    means:
      "The source of the extension is neither a name from the catalogue nor a usable Debian package, source directory or bundle.",
    todo: "Correct it as the message says (docs/extensions.md). Nothing was changed.",
  },
  bad_connection_string: {
    means: "A connection string is neither a postgresql:// URL nor a list like host=… user=….",
    todo: "Write it as psql takes it.",
  },
  bad_release_archive: {
    means:
      "The release archive is missing or damaged, has no checksum, or was made for another processor, system or version of Quorate.",
    todo: "Do what the message says. To build PostgreSQL instead, leave out --release-archive and unset QUORATE_RELEASE_ARCHIVE.",
  },
  build_failed: {
    means: "PostgreSQL or an extension could not be built.",
  },
  bundle_does_not_fit: {
    means:
      "An extension was built for another PostgreSQL, architecture or C library, or needs system libraries that are missing. Nothing was changed.",
  },
  cache_closed: {
    means:
      "The cache of built programs is below a directory that other users can't enter, so Postgres can't run.",
    todo: "Set QUORATE_CACHE_DIR to a directory that every user can read.",
  },
  command_failed: {
    means: "A program that Quorate started failed, or didn't finish in time.",
  },
  file_damaged: {
    means: "A file that Quorate wrote has a wrong checksum or a wrong format.",
    todo: "Restore or remove the file as its page in docs/ says. Don't edit it by hand.",
  },
  file_malformed: {
    means: "A file is not valid JSON, or is not encoded in UTF-8.",
  },
  newer_format: {
    means: "A newer release of Quorate wrote a file or table in a format that this release can't read.",
    todo: "Use the newer release. Nothing was changed. Don't remove or edit the file (docs/formats.md).",
  },
  no_build_tools: {
    means:
      "PostgreSQL or an extension has to be built, and the system lacks a compiler or libraries that only root can install.",
  },
  no_extension_source: {
    means: "The source of an extension of the catalogue was found neither on this system nor on the network.",
    todo: "Put a tarball that the message names into a folder, and set QUORATE_SOURCE_DIR to that folder.",
  },
  no_pgbackrest: {
    means: "No pgBackRest that supports PostgreSQL 18 was found, neither on this system nor on the network.",
  },
  no_postgres_source: {
    means: "The source of the PostgreSQL release was found neither on this system nor on the network.",
    todo: "Put the tarball that the message names into a folder, and set QUORATE_SOURCE_DIR to that folder.",
  },
  no_rights: {
    means:
      "Quorate was started as root, and could not make a directory or its programs accessible to the user that runs the node.",
    todo: "Give the node a directory of its own, and install Quorate completely.",
  },
  no_room: {
    means: "A second copy of the data would have filled a disk, so it was not made, or was stopped.",
  },
  no_such_os_user: {
    means: "Postgres must not run as root, and the unprivileged user that should run it doesn't exist.",
    todo: "Create the user (useradd --system postgres), name another, or start Quorate as an ordinary user.",
  },
  not_on_this_machine: {
    means:
      "The command runs servers or their programs on this machine, which isn't Linux or has only the package quorate-client.",
    todo: "Run it on a Linux machine that has all of Quorate, such as that of a node (docs/install.md).",
  },
  timed_out: {
    means: "Quorate waited for something that didn't happen in time.",
    todo: "The message says what it waited for. Read the log of the component that should have done it.",
  },
});

export const errorTable = commonErrors.table;
