/*-------------------------------------------------------------------------
 *
 * revoked.c
 *	  Refuse logins that show a revoked certificate.
 *
 * Nodes sign their own certificates, so nobody knows the serial numbers that
 * a revocation list would need.  Instead, ssl_ca_file has lines
 * "# revoked NAME GENERATION" after its certificates (lib/common/src/trust.ts).
 * A certificate of that common name is valid only if the dnQualifier of its
 * subject is at least GENERATION.
 *
 * Each backend and walsender whose client has shown a certificate reads the
 * file once, at the end of authentication.  No locks are taken.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/auth.h"
#include "libpq/libpq.h"
#include "storage/fd.h"

#include "logins/logins.h"

static ClientAuthentication_hook_type next_authentication = NULL;

/* The subject is written as RFC 2253 says; our names have no commas. */
static long
generation_of(const char *subject)
{
	static const char field[] = ",dnQualifier=";
	const char *found = subject == NULL ? NULL : strstr(subject, field);

	return found == NULL ? 0 : strtol(found + strlen(field), NULL, 10);
}

static bool
is_revoked(const Port *port)
{
	FILE	   *file = AllocateFile(ssl_ca_file, "r");
	char		line[512];
	char		name[256];
	long		valid_from;
	bool		revoked = false;

	if (file == NULL)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not open file \"%s\": %m", ssl_ca_file)));
	while (!revoked && fgets(line, sizeof(line), file) != NULL)
		revoked = sscanf(line, "# revoked %255s %ld", name, &valid_from) == 2 &&
			strcmp(name, port->peer_cn) == 0 &&
			generation_of(port->peer_dn) < valid_from;
	FreeFile(file);
	return revoked;
}

static void
refuse_revoked(Port *port, int status)
{
	if (status == STATUS_OK && port->peer_cert_valid &&
		port->peer_cn != NULL && ssl_ca_file[0] != '\0' && is_revoked(port))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("the certificate of %s is revoked", port->peer_cn)));
	if (next_authentication)
		next_authentication(port, status);
}

void
quorate_install_revoked(void)
{
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = refuse_revoked;
}
