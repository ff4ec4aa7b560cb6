/** The commands for company logins. */
import type { Command } from "commander";
import { commandGroup, jsonOption, localCommand, positiveInteger, withAddressOptions } from "./options.ts";
import { actionFor } from "./run.ts";

const caFileHelp =
  "the CA certificates for verifying the server, in PEM or DER format (default: the public CAs)";
const forceHelp = "store the settings without testing the connection to the service";

export function addLogins(program: Command): void {
  const login = commandGroup(
    program,
    "login",
    "let roles log in with LDAP, OAuth or a client certificate",
    "quorate login allow ada ldap",
  );
  const subcommand = (name: string, summary: string, example = ""): Command =>
    withAddressOptions(localCommand(login, name, summary, `quorate login ${name}${example}`)).addOption(
      jsonOption(),
    );
  subcommand(
    "ldap",
    "configure logins with an LDAP directory",
    " ldaps://ldap.example.com --search-base dc=example,dc=com",
  )
    .argument("<urls...>", "the URLs of the LDAP servers (ldap:// uses StartTLS)")
    .option("--user-dn <template>", "the DN to bind as, in which $username stands for the role")
    .option("--search-base <dn>", "search for the user below this DN, instead of using --user-dn")
    .option("--search-filter <filter>", "the filter for that search (default: (uid=$username))")
    .option("--bind-dn <dn>", "the DN to bind as for the search (default: anonymous)")
    .option("--password-file <file>", "a file with the password of --bind-dn")
    .option("--ca-file <file>", caFileHelp)
    .option(
      "--timeout-ms <time>",
      "the timeout for each server, in milliseconds (default: 3000)",
      positiveInteger,
    )
    .option("--force", forceHelp)
    .action(actionFor("login ldap", "urls"));
  subcommand("oauth", "configure logins with OAuth tokens", " https://id.example.com --audience orders-db")
    .argument("<issuer>", "the issuer's URL, as it appears in the iss claim")
    .requiredOption("--audience <name>", "the value that a token must have in its aud claim")
    .option("--role-claim <path>", "the claim that names the role (default: sub)", (text) => text.split(","))
    .option("--scope <words>", "the scope that libpq requests from the issuer (default: openid)")
    .option("--jwks-url <url>", "the URL of the issuer's public keys (default: from its discovery document)")
    .option("--ca-file <file>", caFileHelp)
    .option("--force", forceHelp)
    .action(actionFor("login oauth", "issuer"));
  subcommand("certificate", "configure logins with client certificates", " company-ca.pem")
    .argument("<file>", "a PEM file with the CA certificates and revocation lists")
    .action(actionFor("login certificate", "caFile"));
  subcommand("off", "disable a login method, and delete its settings", " ldap")
    .argument("<method>", "ldap, oauth or certificate")
    .action(actionFor("login off", "method"));
  subcommand("allow", "let a role log in with one of these methods instead of a password", " ada ldap")
    .argument("<role>", "the role, which is created if it doesn't exist")
    .argument("<method>", "ldap, oauth, token or certificate")
    .action(actionFor("login allow", "name", "method"));
  subcommand(
    "revoke",
    "revoke a role's login by LDAP, OAuth or certificate, end its sessions, and stop it from logging in",
    " ada",
  )
    .argument("<role>", "the name of the role")
    .action(actionFor("login revoke", "name"));
  subcommand("rules", "replace your custom lines in pg_hba.conf or pg_ident.conf", " --hba lines.conf")
    .option("--hba <file>", "a file with the lines for pg_hba.conf")
    .option("--ident <file>", "a file with the lines for pg_ident.conf")
    .option("--none", "remove all custom lines")
    .action(actionFor("login rules"));
  subcommand("copy", "copy the login settings to a gateway that you run yourself", " gateway.json")
    .argument("<file>", "the gateway's configuration file")
    .action(actionFor("login copy", "config"));
  subcommand("show", "print the login settings, the roles that use them, and the custom lines").action(
    actionFor("login show"),
  );
}
