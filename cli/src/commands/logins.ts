/** The verbs for company logins. */
import type { Command } from "commander";
import { group, jsonOption, localVerb, positiveInteger, withAddress } from "./parts.ts";
import { runs } from "./run.ts";

const ownAuthorities = "the authorities of its certificate, as PEM or DER (default: the public ones)";
const untried = "store the settings without trying the service";

export function addLogins(program: Command): void {
  const login = group(
    program,
    "login",
    "let roles log in by LDAP, OAuth or certificate",
    "quorate login allow ada ldap",
  );
  const verb = (name: string, summary: string, example = ""): Command =>
    withAddress(localVerb(login, name, summary, `quorate login ${name}${example}`)).addOption(jsonOption());
  verb("ldap", "name the LDAP directory", " ldaps://ldap.example.com --search-base dc=example,dc=com")
    .argument("<urls...>", "its servers; ldap:// uses StartTLS")
    .option("--user-dn <template>", "bind as this, with $username for the role")
    .option("--search-base <dn>", "or search here for the user first")
    .option("--search-filter <filter>", "for that search (default: (uid=$username))")
    .option("--bind-dn <dn>", "who searches (default: anonymous)")
    .option("--password-file <file>", "of --bind-dn")
    .option("--ca-file <file>", ownAuthorities)
    .option("--timeout-ms <time>", "for each server (default: 3000)", positiveInteger)
    .option("--force", untried)
    .action(runs("login ldap", "urls"));
  verb("oauth", "name the issuer of tokens", " https://id.example.com --audience orders-db")
    .argument("<issuer>", "as in the claim iss")
    .requiredOption("--audience <name>", "tokens must have it in aud")
    .option("--role-claim <path>", "the claim that names the role (default: sub)", (text) => text.split(","))
    .option("--scope <words>", "what libpq asks the issuer for (default: openid)")
    .option("--jwks-url <url>", "its keys (default: as its discovery document says)")
    .option("--ca-file <file>", ownAuthorities)
    .option("--force", untried)
    .action(runs("login oauth", "issuer"));
  verb("certificate", "name the authorities of clients' certificates", " company-ca.pem")
    .argument("<file>", "their certificates and revocation lists, as PEM")
    .action(runs("login certificate", "caFile"));
  verb("off", "forget the settings of a method", " ldap")
    .argument("<method>", "ldap, oauth or certificate")
    .action(runs("login off", "method"));
  verb("allow", "let a role log in by a method instead of a password", " ada ldap")
    .argument("<role>", "made if it is missing")
    .argument("<method>", "ldap, oauth, token or certificate")
    .action(runs("login allow", "name", "method"));
  verb("revoke", "end a role's company login, its sessions and its right to log in", " ada")
    .argument("<role>", "the role")
    .action(runs("login revoke", "name"));
  verb("rules", "replace your lines of pg_hba.conf or pg_ident.conf", " --hba lines.conf")
    .option("--hba <file>", "the lines for pg_hba.conf")
    .option("--ident <file>", "the lines for pg_ident.conf")
    .option("--none", "remove all of them")
    .action(runs("login rules"));
  verb("copy", "give the settings to a gateway that you run yourself", " gateway.json")
    .argument("<file>", "its configuration")
    .action(runs("login copy", "config"));
  verb("show", "print the settings, roles and lines").action(runs("login show"));
}
