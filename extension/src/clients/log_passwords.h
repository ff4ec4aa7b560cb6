/*-------------------------------------------------------------------------
 *
 * log_passwords.h
 *	  Keep passwords out of the server's log.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_LOG_PASSWORDS_H
#define QUORATE_LOG_PASSWORDS_H

extern void quorate_install_log_passwords(void);

#endif /* QUORATE_LOG_PASSWORDS_H */
