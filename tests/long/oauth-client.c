/*
 * oauth-client.c
 *	  Logs in with libpq 18 by OAUTHBEARER, and prints its role.
 *
 * Arguments: a connection string and a token.  libpq first connects without
 * the token, and learns the scope from the server.
 */
#include <stdio.h>
#include <string.h>

#include "libpq-fe.h"

static char *token;

static int
give_token(PGauthData type, PGconn *conn, void *data)
{
	PGoauthBearerRequest *request = data;

	(void) conn;
	if (type != PQAUTHDATA_OAUTH_BEARER_TOKEN)
		return 0;
	printf("scope %s\n", request->scope != NULL ? request->scope : "unknown");
	request->token = token;
	return 1;
}

int
main(int argc, char **argv)
{
	PGconn	   *conn;

	if (argc != 3)
		return 2;
	token = argv[2];
	PQsetAuthDataHook(give_token);
	conn = PQconnectdb(argv[1]);
	if (PQstatus(conn) == CONNECTION_OK)
		printf("role %s\n", PQgetvalue(PQexec(conn, "select session_user"), 0, 0));
	else
		printf("%s", PQerrorMessage(conn));
	PQfinish(conn);
	return 0;
}
