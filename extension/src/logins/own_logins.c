/*-------------------------------------------------------------------------
 *
 * own_logins.c
 *	  Logins of the cluster's own programs, whatever SQL has changed.
 *
 * An election needs a replication login, and a change of the catalog needs an
 * election.  So the passwords of the replication role and of the gateways are
 * not taken from pg_authid.  The sidecar names a directory in
 * "quorate_own.directory", and keeps these files in it:
 *
 *	  hba.conf		replaces "hba_file", and includes pg_hba.conf at its end
 *	  roles			lines of "kind name verifier..."; read at each such login
 *	  delegate		the verifiers of DELEGATE_USER (delegation.c)
 *	  rights.sql	see own_roles.c
 *	  trial-*.conf	lines of an operator, before the cluster stores them
 *
 * The socket of the node's own gateway is there, too (gateway_socket.c).
 *
 * A hook runs only after PostgreSQL's own check, so the lines that are meant
 * for it say "trust", and the hook does the SCRAM exchange.  Only this library
 * makes a server read hba.conf: a server without it trusts nobody.
 *
 * While a password is rotated, a role has several verifiers with one salt, and
 * each is accepted.  A role that isn't in the file has its own verifier, and
 * that of the superuser FORMER_PREFIX + its name (lib/config/src/former-role.ts).
 *
 * Own sessions also ignore the settings of roles and databases, and login
 * triggers.
 *
 * Processes: postmaster, backends and walsenders while they start.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "common/base64.h"
#include "common/hmac.h"
#include "common/scram-common.h"
#include "common/string.h"
#include "libpq/auth.h"
#include "libpq/crypt.h"
#include "libpq/sasl.h"
#include "libpq/scram.h"
#include "miscadmin.h"
#include "replication/quorum.h"
#include "replication/walsender.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/inval.h"
#include "utils/memutils.h"
#include "utils/syscache.h"

#include "logins/logins.h"

#define KEY_LEN			SCRAM_SHA_256_KEY_LEN

/* An exchange of PostgreSQL's own, and what the proof covers so far. */
typedef struct Exchange
{
	void	   *inner;
	StringInfoData covered;
} Exchange;

/* A setting, before those of roles and databases were applied. */
typedef struct Noted
{
	struct config_generic *setting;
	char	   *value;
} Noted;

/* ALTER SYSTEM may have set these for applications.  The client's options still win. */
static const char *const own_settings[][2] = {
	{"session_preload_libraries", ""},
	{"local_preload_libraries", ""},
	{"default_transaction_read_only", "off"},
	{"default_transaction_isolation", "read committed"},
	{"idle_session_timeout", "0"},
	{"transaction_timeout", "0"},
	{"statement_timeout", "0"},
	{"lock_timeout", "0"},
};

char	   *quorate_own_directory = NULL;

static ClientAuthentication_hook_type next_authentication;
static List *verifiers = NIL;
static List *noted = NIL;
static bool is_starting = true;
static bool is_own = false;

char *
quorate_own_file(const char *name)
{
	char	   *path = psprintf("%s/%s", quorate_own_directory, name);
	FILE	   *file = AllocateFile(path, "r");
	StringInfoData text;

	if (file == NULL)
		ereport(ERROR,
				(errcode_for_file_access(),
				 errmsg("could not open file \"%s\": %m", path),
				 errhint("The sidecar writes it when it starts.")));
	initStringInfo(&text);
	while (pg_get_line_append(file, &text, NULL))
		;
	FreeFile(file);
	return text.data;
}

List *
quorate_own_roles(void)
{
	List	   *roles = NIL;
	char	   *lines;

	for (char *line = strtok_r(quorate_own_file("roles"), "\n", &lines); line != NULL; line = strtok_r(NULL, "\n", &lines))
	{
		OwnRole    *role = palloc0(sizeof(OwnRole));
		char	   *words;
		char	   *kind = strtok_r(line, " ", &words);

		if (kind == NULL || (role->name = strtok_r(NULL, " ", &words)) == NULL)
			continue;
		role->replicates = strcmp(kind, "replication") == 0;
		role->is_users = strcmp(kind, "user") == 0;
		for (char *word; (word = strtok_r(NULL, " ", &words)) != NULL;)
			role->verifiers = lappend(role->verifiers, word);
		roles = lappend(roles, role);
	}
	return roles;
}

OwnRole *
quorate_own_role(const char *name)
{
	foreach_ptr(OwnRole, role, quorate_own_roles())
	{
		if (strcmp(role->name, name) == 0)
			return role;
	}
	return NULL;
}

static void
sign(const uint8 *key, StringInfo text, uint8 *signature)
{
	pg_hmac_ctx *hmac = pg_hmac_create(PG_SHA256);

	if (pg_hmac_init(hmac, key, KEY_LEN) < 0 ||
		pg_hmac_update(hmac, (uint8 *) text->data, text->len) < 0 ||
		pg_hmac_final(hmac, signature, KEY_LEN) < 0)
		elog(ERROR, "could not calculate a SCRAM signature: %s", pg_hmac_error(hmac));
	pg_hmac_free(hmac);
}

/* The server's last message, or NULL if the proof isn't for this verifier. */
static char *
answer_to_proof(const char *verifier, StringInfo covered, const uint8 *proof)
{
	uint8		stored_key[SCRAM_MAX_KEY_LEN];
	uint8		server_key[SCRAM_MAX_KEY_LEN];
	uint8		key[KEY_LEN];
	uint8		hash[KEY_LEN];
	char		text[2 * KEY_LEN] = {0};
	uint8		difference = 0;
	pg_cryptohash_type type;
	const char *problem = NULL;
	char	   *salt;
	int			iterations;
	int			length;

	if (!parse_scram_secret(verifier, &iterations, &type, &length, &salt, stored_key, server_key))
		return NULL;
	sign(stored_key, covered, key);
	for (int i = 0; i < KEY_LEN; i++)
		key[i] ^= proof[i];
	if (scram_H(key, PG_SHA256, KEY_LEN, hash, &problem) < 0)
		elog(ERROR, "could not hash a SCRAM key: %s", problem);
	for (int i = 0; i < KEY_LEN; i++)
		difference |= hash[i] ^ stored_key[i];
	if (difference != 0)
		return NULL;
	sign(server_key, covered, key);
	if (pg_b64_encode((void *) key, KEY_LEN, text, sizeof(text) - 1) < 0)
		elog(ERROR, "could not encode a SCRAM signature");
	return psprintf("v=%s", text);
}

static void *
begin_exchange(Port *port, const char *mechanism, const char *verifier)
{
	Exchange   *exchange = palloc(sizeof(Exchange));

	exchange->inner = pg_be_scram_mech.init(port, mechanism, verifier);
	initStringInfo(&exchange->covered);
	return exchange;
}

/*
 * PostgreSQL checks the messages, the nonce and the channel binding, and raises
 * an error if one is wrong.  It returns a failure only for a wrong proof.
 */
static int
continue_exchange(void *state, const char *input, int inputlen, char **output, int *outputlen, const char **logdetail)
{
	Exchange   *exchange = state;
	int			result = pg_be_scram_mech.exchange(exchange->inner, input, inputlen, output, outputlen, logdetail);
	uint8		proof[KEY_LEN];
	const char *last;

	if (input == NULL || result == PG_SASL_EXCHANGE_SUCCESS)
		return result;
	if (result == PG_SASL_EXCHANGE_CONTINUE)
	{
		/* Without the two fields of the header. */
		appendStringInfo(&exchange->covered, "%s,%s,", strchr(strchr(input, ',') + 1, ',') + 1, *output);
		return result;
	}
	last = strrchr(input, ',');
	if (last == NULL || strncmp(last, ",p=", 3) != 0 ||
		pg_b64_decode(last + 3, strlen(last + 3), (void *) proof, KEY_LEN) != KEY_LEN)
		return result;
	appendBinaryStringInfo(&exchange->covered, input, last - input);
	for (int at = 1; at < list_length(verifiers); at++)
	{
		if ((*output = answer_to_proof(list_nth(verifiers, at), &exchange->covered, proof)) != NULL)
		{
			*outputlen = strlen(*output);
			return PG_SASL_EXCHANGE_SUCCESS;
		}
	}
	return result;
}

/* Anybody with CREATEROLE could make a role of this name in an earlier release, but no superuser. */
static char *
former_verifier(const char *name)
{
	char		other[NAMEDATALEN];
	char	   *verifier = NULL;
	HeapTuple	tuple;
	Datum		password;
	bool		is_null;

	snprintf(other, sizeof(other), FORMER_PREFIX "%s", name);
	tuple = SearchSysCache1(AUTHNAME, CStringGetDatum(other));
	if (!HeapTupleIsValid(tuple))
		return NULL;
	password = SysCacheGetAttr(AUTHNAME, tuple, Anum_pg_authid_rolpassword, &is_null);
	if (!is_null && ((Form_pg_authid) GETSTRUCT(tuple))->rolsuper)
		verifier = TextDatumGetCString(password);
	ReleaseSysCache(tuple);
	return verifier;
}

/* A password that was set in another way has another salt, and ends the former one. */
static List *
verifiers_in_catalog(const char *name, const char **detail)
{
	char	   *present = get_role_password(name, detail);
	char	   *former;
	char	   *keys;

	if (present == NULL)
		return NIL;
	former = former_verifier(name);
	keys = strrchr(present, '$');
	if (former == NULL || keys == NULL || strncmp(present, former, keys + 1 - present) != 0)
		return list_make1(present);
	return list_make2(present, former);
}

/* Returns only if the client knows the password of one of the verifiers.  "detail" is for the log. */
static void
exchange_proofs(Port *port, List *accepted, const char *detail)
{
	pg_be_sasl_mech mechanism = pg_be_scram_mech;
	int			status;

	verifiers = accepted;
	mechanism.init = begin_exchange;
	mechanism.exchange = continue_exchange;
	status = CheckSASLAuth(&mechanism, port, verifiers == NIL ? NULL : linitial(verifiers), &detail);
	if (status == STATUS_EOF)
		proc_exit(0);
	if (status != STATUS_OK)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_PASSWORD),
				 errmsg("password authentication failed for user \"%s\"", port->user_name),
				 detail != NULL ? errdetail_log("%s", detail) : 0));
	port->hba->auth_method = uaSCRAM;
	MyClientConnectionInfo.auth_method = uaSCRAM;
	MyClientConnectionInfo.authn_id = MemoryContextStrdup(TopMemoryContext, port->user_name);
}

static void
check_password(Port *port, OwnRole *role)
{
	const char *detail = NULL;
	List	   *accepted = role != NULL && role->verifiers != NIL ? role->verifiers : verifiers_in_catalog(port->user_name, &detail);

	exchange_proofs(port, accepted, detail);
}

static void
allow_in_cache(HeapTuple tuple, bool replicates)
{
	Form_pg_authid role = (Form_pg_authid) GETSTRUCT(tuple);

	role->rolcanlogin = true;
	role->rolconnlimit = -1;
	role->rolreplication |= replicates;
	ReleaseSysCache(tuple);
}

/*
 * own_roles.c refuses to take these attributes away, but an earlier release
 * didn't, and only a leader can give them back.  This changes nothing but the
 * copies in this process's cache.
 */
static void
allow_login(const char *name, bool replicates)
{
	HeapTuple	tuple;

	AcceptInvalidationMessages();
	tuple = SearchSysCache1(AUTHNAME, CStringGetDatum(name));
	if (HeapTupleIsValid(tuple))
	{
		HeapTuple	by_oid = SearchSysCache1(AUTHOID, ObjectIdGetDatum(((Form_pg_authid) GETSTRUCT(tuple))->oid));

		allow_in_cache(tuple, replicates);
		if (HeapTupleIsValid(by_oid))
			allow_in_cache(by_oid, replicates);
	}
}

/* The database chooses the default encoding.  What belongs to one transaction ends with it. */
static void
note_settings(void)
{
	int			count;
	struct config_generic **all = get_guc_variables(&count);

	for (int i = 0; i < count; i++)
	{
		Noted	   *note;
		const char *value;

		if (all[i]->context < PGC_SUSET || (all[i]->flags & (GUC_CUSTOM_PLACEHOLDER | GUC_NO_RESET)) != 0 ||
			strcmp(all[i]->name, "client_encoding") == 0)
			continue;
		note = palloc(sizeof(Noted));
		note->setting = all[i];
		value = GetConfigOption(all[i]->name, false, false);
		note->value = pstrdup(value != NULL ? value : "");
		noted = lappend(noted, note);
	}
}

/* The line is meant for the hook.  check_password() changes the method. */
static bool
awaits_password(Port *port)
{
	return port->hba->auth_method == uaTrust && strcmp(port->hba->sourcefile, HbaFileName) == 0;
}

/* What PostgreSQL itself does for a line that asks for a password. */
static void
check_catalog_password(Port *port)
{
	const char *detail = NULL;
	char	   *verifier = get_role_password(port->user_name, &detail);

	exchange_proofs(port, verifier == NULL ? NIL : list_make1(verifier), detail);
}

/* The first transaction of a process is the one in which its session begins. */
static void
session_has_begun(XactEvent event, void *arg)
{
	if (likely(!is_starting) || event != XACT_EVENT_PRE_COMMIT)
		return;
	is_starting = false;
	/* Another library may replace the hook without calling it.  None can remove this callback. */
	if (MyProcPort != NULL && MyProcPort->hba != NULL &&
		(awaits_password(MyProcPort) || quorate_is_at_gateway_socket(MyProcPort)))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("the password of user \"%s\" could not be checked", MyProcPort->user_name),
				 errhint("A library in \"shared_preload_libraries\" does not call the authentication hooks of the others.")));
	if (!is_own)
		return;
	MyDatabaseHasLoginEventTriggers = false;
	foreach_ptr(Noted, note, noted)
	{
		if (note->setting->source >= PGC_S_GLOBAL && note->setting->source <= PGC_S_DATABASE_USER)
			(void) set_config_option(note->setting->name, note->value, PGC_SUSET, PGC_S_CLIENT,
									 GUC_ACTION_SET, true, LOG, false);
	}
}

/* Not a person's psql, which gets the settings of its database. */
static bool
is_own_program(Port *port)
{
	const char *name = port->application_name;

	return (name != NULL && (strcmp(name, "quorate") == 0 || strncmp(name, "quorate ", 8) == 0)) ||
		(port->cmdline_options != NULL && strstr(port->cmdline_options, "quorate_own.session=on") != NULL);
}

/* It always has a verifier, so that none of the catalog counts. */
static void
check_delegate(Port *port)
{
	OwnRole		delegate = {0};
	char	   *words;

	for (char *word = strtok_r(quorate_own_file("delegate"), " \n", &words); word != NULL; word = strtok_r(NULL, " \n", &words))
		delegate.verifiers = lappend(delegate.verifiers, word);
	if (delegate.verifiers == NIL)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("this node has no account for gateways")));
	check_password(port, &delegate);
	quorate_delegate(port);
	MyClientConnectionInfo.authn_id = "quorate_gateway";
}

/* In this session, pg_hba_file_rules and pg_ident_file_mappings show files that no login uses. */
static void
use_trial_files(void)
{
	SetConfigOption("hba_file", psprintf("%s/trial-hba.conf", quorate_own_directory), PGC_POSTMASTER, PGC_S_OVERRIDE);
	SetConfigOption("ident_file", psprintf("%s/trial-ident.conf", quorate_own_directory), PGC_POSTMASTER, PGC_S_OVERRIDE);
}

static void
authenticate(Port *port, int status)
{
	OwnRole    *role = NULL;

	if (status == STATUS_OK && quorate_is_at_gateway_socket(port))
	{
		quorate_convert_gateway_connection(port);
		if (!awaits_password(port))
			check_catalog_password(port);
	}
	if (status == STATUS_OK && awaits_password(port) && strcmp(port->user_name, DELEGATE_USER) == 0)
		check_delegate(port);
	else if (status == STATUS_OK)
	{
		if (awaits_password(port))
		{
			role = quorate_own_role(port->user_name);
			check_password(port, role);
		}
		if (!QuorumPeerLogin)
			quorate_refuse_password(port);
	}
	if (next_authentication)
		next_authentication(port, status);
	if (status != STATUS_OK || QuorumPeerLogin)
		return;

	is_own = role != NULL && !role->is_users;
	if (is_own)
		allow_login(role->name, role->replicates);
	else if (port->raddr.addr.ss_family == AF_UNIX && strcmp(port->user_name, OWN_SUPERUSER) == 0)
	{
		allow_login(OWN_SUPERUSER, false);
		is_own = is_own_program(port);
		if (port->cmdline_options != NULL && strstr(port->cmdline_options, "quorate_own.trial=on") != NULL)
			use_trial_files();
	}
	if (!is_own)
		return;
	for (int i = 0; i < lengthof(own_settings); i++)
		SetConfigOption(own_settings[i][0], own_settings[i][1], PGC_SUSET, PGC_S_CLIENT);
	/* In other databases, workflows run users' code, which may need their settings. */
	if (strcmp(port->database_name, OWN_DATABASE) == 0)
		note_settings();
}

void
quorate_install_own_logins(void)
{
	/* Its own prefix: a library that doesn't know the setting accepts it, too. */
	DefineCustomStringVariable("quorate_own.directory",
							   "Where the sidecar describes the cluster's own roles.",
							   NULL,
							   &quorate_own_directory, "",
							   PGC_POSTMASTER, GUC_SUPERUSER_ONLY | GUC_NOT_IN_SAMPLE,
							   NULL, NULL, NULL);
	if (quorate_own_directory[0] == '\0' || !IsPostmasterEnvironment)
		return;
	SetConfigOption("hba_file", psprintf("%s/hba.conf", quorate_own_directory), PGC_POSTMASTER, PGC_S_OVERRIDE);
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticate;
	RegisterXactCallback(session_has_begun, NULL);
	quorate_install_own_roles();
	quorate_install_opting_out();
	quorate_install_gateway_socket();
}
